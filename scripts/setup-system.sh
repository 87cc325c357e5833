#!/bin/sh
# Installs the programs that the system tests run. With the argument `long`, it adds those of the last tier.
set -eu
PATH=$PATH:/usr/sbin:/sbin

services="dockerd:docker ufw:ufw prometheus:prometheus"
packages="dockerd:docker.io ufw:ufw prometheus:prometheus dbus-daemon:dbus dnsmasq:dnsmasq-base systemctl:systemd
    dropbear:dropbear-bin ssh:openssh-client /usr/lib/sftp-server:openssh-sftp-server jq:jq git:git gpg:gnupg
    chromium:chromium chromedriver:chromium-driver resolvconf:openresolv zbarimg:zbar-tools
    bc:bc bison:bison flex:flex xz:xz-utils mmdebstrap:mmdebstrap"
if [ "${1:-}" = long ]; then
    services="$services firewalld:firewalld docker-registry:docker-registry tayga:tayga charon-systemd:strongswan"
    packages="$packages firewalld:firewalld docker-registry:docker-registry docker-compose:docker-compose podman:podman
        skopeo:skopeo qemu-aarch64:qemu-user go:golang-go ffmpeg:ffmpeg ddsperf:cyclonedds-tools
        /usr/lib/python3/dist-packages/zeroconf/__init__.py:python3-zeroconf
        /usr/share/bash-completion/bash_completion:bash-completion fish:fish zsh:zsh tayga:tayga
        catatonit:catatonit node:nodejs javac:default-jdk-headless
        charon-systemd:charon-systemd swanctl:strongswan-swanctl"
fi

if ! command -v micromamba >/dev/null; then
    echo "set-up: the tests get Podman 5 and Compose with micromamba; install it: https://mamba.readthedocs.io" >&2
    # Without it, these tests are skipped, which CI does not accept.
    [ -z "${WEAVEMESH_STRICT_SKIPS:-}" ] || exit 1
fi

# The tests start these services in namespaces. One that is installed only for them must not start on this machine.
for pair in $services; do
    if [ -d /run/systemd/system ] && ! command -v "${pair%:*}" >/dev/null; then systemctl mask "${pair#*:}"; fi
done
# shellcheck disable=SC2086 # one argument for each package
sh "$(dirname "$0")/packages.sh" $packages
