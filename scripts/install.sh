#!/bin/sh
# Builds weavemesh from this source and installs it on this host, or replaces an earlier installation.
# With apt, it installs a Debian package. Elsewhere, and where pip has installed weavemesh before, it uses pip.
# It starts no agent, but restarts a running service. DOWNGRADE=yes lets it replace a newer Debian package.
set -eu
cd "$(dirname "$0")/.."
PATH=$PATH:/usr/sbin:/sbin
PREFIX=/opt/weavemesh

say() { printf 'install: %s\n' "$*"; }
fail() { say "$*" >&2; exit 1; }
has() { command -v "$1" >/dev/null 2>&1; }
apt_get() { WEAVEMESH_NO_ADVICE=yes sh scripts/wait-for-apt.sh apt-get -qq -o DPkg::Use-Pty=no "$@"; }

# Prints the version of the Debian package, if it is installed.
package_version() {
    dpkg-query --show --showformat '${db:Status-Status} ${Version}\n' weavemesh 2>/dev/null |
        sed '/^not-installed\|^config-files/d; s/.* //'
}

uses_package() {
    has apt-get && has dpkg || return 1
    [ -z "$(package_version)" ] || return 0
    case $(dpkg --print-architecture) in amd64 | arm64) [ ! -e $PREFIX/pyvenv.cfg ] ;; *) return 1 ;; esac
}

install_package() {
    sh scripts/packages.sh gcc:gcc musl-gcc:musl-tools
    before=$(package_version) version=$(python3 scripts/version.py --debian)
    if [ -z "${DOWNGRADE:-}" ] && dpkg --compare-versions "$before" gt "$version"; then
        fail "weavemesh $before is installed, which is newer than $version; to go back, run \`make install DOWNGRADE=yes\`"
    fi
    say "building the Debian package"
    package=$(sh deploy/debian/build.sh "$work")
    [ -n "$before" ] || apt_get update || say "some of apt's sources have failed; trying without them"
    # The package recommends wireguard-go, which a kernel without WireGuard needs.
    apt_get install -y --reinstall --allow-downgrades --no-remove --install-recommends "$package" >/dev/null
}

install_with_pip() {
    sh deploy/debian/preinst upgrade "$($PREFIX/bin/weavemesh version 2>/dev/null | cut -d' ' -f2)"
    if [ ! -e $PREFIX/pyvenv.cfg ]; then
        if has apt-get; then sh scripts/packages.sh gcc:gcc; fi
        python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null ||
            fail "python3 is missing or older than 3.11; see \"Another Python\" in docs/guides/install.md"
        python3 -m venv $PREFIX
    fi
    say "installing in $PREFIX with pip"
    sed -n 's/^\([^# ]*==[^ ]*\).*/\1/p' constraints.txt >"$work/pins"
    $PREFIX/bin/python -m pip install --quiet --disable-pip-version-check --constraint "$work/pins" .
    mkdir -p /usr/local/bin
    ln -sf $PREFIX/bin/weavemesh /usr/local/bin/
    if [ -e /etc/systemd/system/weavemesh.service ]; then
        $PREFIX/bin/python -P -m weavemesh.agent.guard_units ||
            say "the next boot may be unguarded; run \`weavemesh up --enable\`" >&2
    fi
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
        systemctl try-restart weavemesh 2>/dev/null || true
    fi
}

[ "$(uname -s)" = Linux ] || fail "weavemesh runs only on Linux"
[ "$(id -u)" = 0 ] || fail "this needs root; run \`sudo make install\`"
umask 022
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
# apt reads the package as another user.
chmod 755 "$work"
is_upgrade=$(ls $PREFIX/bin/weavemesh 2>/dev/null || true)

if uses_package; then install_package; else install_with_pip; fi

say "$($PREFIX/bin/weavemesh version) is installed"
if [ -z "$is_upgrade" ]; then
    say "on the first host, run \`weavemesh up --init --enable\`; there, \`weavemesh invite\` prints the line for the others"
elif ! systemctl --quiet is-active weavemesh 2>/dev/null; then
    say "if you have started an agent by hand, restart it: \`weavemesh stop\`, any \`set\` line that it prints, and \`weavemesh up\`"
fi
