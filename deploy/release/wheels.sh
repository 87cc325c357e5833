#!/bin/sh
# Builds the sdist, and from it a wheel for each processor: deploy/release/wheels.sh OUTPUT_DIR [amd64|arm64…]
#
# The wheels differ only in the CNI executable and the boot guard's loader. Both are static, so each wheel is for glibc
# and for musl. It also builds the wheel of the plugin for kubectl.
set -eu
[ $# -ge 1 ] || { echo "usage: $0 OUTPUT_DIR [amd64|arm64…]" >&2; exit 2; }
output=$(readlink -m "$1")
shift
[ $# -gt 0 ] || set -- amd64 arm64
cd "$(dirname "$0")/../.."
sh deploy/release/tools.sh
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

for architecture; do sh deploy/cni/cross.sh "$work/$architecture" "$architecture"; done
build/tools/bin/python -m build --no-isolation --outdir "$work/built" >"$work/log" 2>&1 || { cat "$work/log" >&2; exit 1; }
build/tools/bin/python -m wheel unpack --dest "$work/unpacked" "$work"/built/*.whl >/dev/null
rm "$work"/built/*.whl
tree=$(echo "$work"/unpacked/*)
share=$(find "$tree" -path "*/weavemesh/share")
for architecture; do
    [ "$architecture" = amd64 ] && machine=x86_64 || machine=aarch64
    rm -rf "$share/cni"
    cp -r "$work/$architecture/cni" "$share/cni"
    install -D -t "$(echo "$tree"/*.data)/scripts" "$work/$architecture/bin/weavemesh-guard"
    sed -i "/^Tag: py3-none-musl/d; s/^Tag: .*/Tag: py3-none-manylinux_2_17_$machine\nTag: py3-none-musllinux_1_1_$machine/" \
        "$tree"/*.dist-info/WHEEL
    build/tools/bin/python -m wheel pack --dest-dir "$work/built" "$tree" >/dev/null
done
build/tools/bin/python -m scripts.plugin_wheel "$work/built" >/dev/null
mkdir -p "$output"
for file in "$work"/built/*; do
    mv "$file" "$output"
    echo "$output/${file##*/}"
done
