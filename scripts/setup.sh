#!/bin/sh
# Installs all tools and Python packages that the project needs, on Debian or Ubuntu. If nothing is missing, it does nothing.
# It needs root only to install system packages.
set -eu
cd "$(dirname "$0")/.."

say() { printf 'set-up: %s\n' "$*"; }

sh scripts/packages.sh gcc:gcc musl-gcc:musl-tools ip:iproute2 wireguard-go:wireguard-go wg:wireguard-tools \
    dig:bind9-dnsutils iperf3:iperf3 tcpdump:tcpdump ping:iputils-ping unshare:util-linux ps:procps nft:nftables \
    tinyproxy:tinyproxy-bin openssl:openssl iptables:iptables containerd:containerd runc:runc busybox:busybox-static curl:curl \
    conntrack:conntrack /usr/lib/cni/portmap:containernetworking-plugins

python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || {
    say "Python 3.11 or newer is needed, but python3 is $(python3 -V)" >&2
    exit 1
}

pip='.venv/bin/pip --quiet --disable-pip-version-check'

# pip spends most of its time reading the index, on one CPU. So several processes each fetch a part of the packages, and
# check their hashes. Compiling would take longer than all the rest, and most modules are never imported.
install_pinned_packages() {
    parts=.venv/parts
    mkdir $parts
    awk -v parts=$parts '/^[a-z]/ { package++ } package { print >(parts "/" package % 3 ".txt") }' constraints.txt
    printf '%s\n' $parts/*.txt | xargs -P 0 -I PART $pip wheel --require-hashes --no-deps --wheel-dir $parts -r PART
    $pip install --no-index --no-compile $parts/*.whl
    rm -r $parts
}

stamp=.venv/.made-from
want=$({ python3 -V; cat constraints.txt pyproject.toml; } | sha256sum | cut -d' ' -f1)
if [ "$(cat "$stamp" 2>/dev/null)" != "$want" ]; then
    say "creating .venv"
    rm -rf .venv
    hash -r  # the shell may remember a python3 in .venv
    python3 -m venv .venv
    install_pinned_packages
    $pip install --no-deps --no-build-isolation --config-settings editable_mode=compat -e .
    printf '%s\n' "$want" >"$stamp"
fi

# An editable installation runs the source as it is now. Its version follows with each call of make.
version=$(python3 scripts/version.py)
[ "$(cat weavemesh/version.txt 2>/dev/null)" = "$version" ] || echo "$version" >weavemesh/version.txt

if [ ! -x build/cni/weavemesh-ipam ] || [ weavemesh/containers/cni/shim.c -nt build/cni/weavemesh ]; then
    say "building the CNI executable"
    sh deploy/cni/build.sh build/cni
fi
if [ ! -x build/weavemesh-guard ] || [ weavemesh/mesh/guard/loader.c -nt build/weavemesh-guard ]; then
    say "building the guard's loader"
    sh deploy/cni/build.sh build weavemesh/mesh/guard/loader.c
fi
ln -sf ../../build/weavemesh-guard .venv/bin/weavemesh-guard
say "ready"
