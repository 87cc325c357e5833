#!/bin/sh
# Builds the static executables for any processor, with Debian's musl: deploy/cni/cross.sh OUTPUT_DIR amd64|arm64
#
# The CNI executable goes to OUTPUT_DIR/cni, and the boot guard's loader to OUTPUT_DIR/bin.
# musl is downloaded and unpacked, not installed, so dpkg needs no foreign architecture. Its version and its licence are
# written to OUTPUT_DIR/cni, because both executables contain parts of it.
set -eu
case ${2:-} in
    amd64) machine=x86_64 ;;
    arm64) machine=aarch64 ;;
    *) echo "usage: $0 OUTPUT_DIR amd64|arm64" >&2; exit 2 ;;
esac
project=$(readlink -f "$(dirname "$0")/../..")
compiler=$machine-linux-gnu-gcc
package=gcc-$(echo "$machine" | tr _ -)-linux-gnu
[ "$2" != "$(dpkg --print-architecture)" ] || package=gcc
sh "$project/scripts/packages.sh" "$compiler:$package"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

apt() {
    apt-get -qq -o APT::Architecture="$architecture" -o APT::Architectures="$architecture" -o Acquire::Languages=none \
        -o Dir::State::Lists="$work/lists" -o Dir::State::Status=/dev/null -o Dir::Cache="$work/cache" \
        -o Acquire::GzipIndexes=false -o APT::Sandbox::User="$(id -un)" "$@"
}
architecture=$2
mkdir -p "$work/lists/partial" "$work/cache"
# A source that has nothing to do with musl may fail.
apt update >"$work/log" 2>&1 || true
(cd "$work" && apt download musl-dev) || {
    cat "$work/log" >&2
    echo "apt cannot download musl-dev for $2; build on Debian, with a mirror that has this architecture" >&2
    exit 1
}
dpkg-deb --extract "$work"/musl-dev_*.deb "$work"

lib=$work/usr/lib/$machine-linux-musl
# build SOURCE OUTPUT
build() {
    "$compiler" -std=gnu11 -Os -static -no-pie -s -fno-asynchronous-unwind-tables -ffunction-sections -fdata-sections \
        -Wl,--gc-sections -nostdinc -isystem "$work/usr/include/$machine-linux-musl" -nostdlib -o "$work/built" \
        "$lib/crt1.o" "$lib/crti.o" "$1" -Wl,--start-group "$lib/libc.a" -lgcc -Wl,--end-group "$lib/crtn.o"
    install -D -m 755 "$work/built" "$2"
}
build "$project/weavemesh/containers/cni/shim.c" "$1/cni/weavemesh"
build "$project/weavemesh/mesh/guard/loader.c" "$1/bin/weavemesh-guard"
install -m 644 "$work/usr/share/doc/musl-dev/copyright" "$1/cni/musl.copyright"
dpkg-deb --field "$work"/musl-dev_*.deb Version >"$1/cni/musl.version"
