#!/bin/sh
# Installs the Debian package of weavemesh and its CNI plugin: install.sh PROJECT
# It takes the newest package in PROJECT/dist, which `make deb` builds. If there is none for this architecture, it builds
# one from the source in PROJECT, which needs internet access.
set -eu
# Use the system's Python, as the package does.
PATH=/usr/sbin:/usr/bin:/sbin:/bin
project=$1
fail() { echo "install.sh: $*" >&2; exit 1; }
waiting() { sh "$project/scripts/wait-for-apt.sh" "$@"; }
newest_package() { ls -t "$1"/weavemesh_*_"$(dpkg --print-architecture)".deb 2>/dev/null | head -n 1; }

missing=""
for pair in python3:python3 ping:iputils-ping; do
    command -v "${pair%%:*}" >/dev/null || missing="$missing ${pair#*:}"
done
if [ -n "$missing" ]; then
    waiting apt-get update -qq
    waiting apt-get install -y -qq --no-install-recommends $missing >/dev/null
fi
python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' ||
    fail "this box has $(python3 -V), but 3.11 is needed; set WEAVEMESH_BOX to Debian 12, Ubuntu 24.04 or later"

package=$(newest_package "$project/dist")
if [ -z "$package" ]; then
    echo "There is no package in dist/, so this machine builds one. \`make deb\` on the host saves that time."
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    # The build writes into the source, and rsync could not replace files that belong to root.
    cp -r "$project" "$work/source"
    sh "$project/scripts/packages.sh" gcc:gcc musl-gcc:musl-tools && sh "$work/source/deploy/debian/build.sh" "$work" ||
        fail "cannot build the package, see above. Without internet access, run \`make deb\` on the host," \
            "then \`vagrant rsync\` and \`vagrant provision\`"
    package=$(newest_package "$work")
fi
echo "Installing ${package##*/}"
waiting env WEAVEMESH_NO_ADVICE=1 dpkg --install "$package" >/dev/null
# The demo has no container runtime, so the warnings about the plugins for published ports and bandwidth do not apply.
warnings=$(weavemesh cni install 2>&1 >/dev/null) || fail "$warnings"
