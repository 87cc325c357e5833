#!/bin/sh
# Installs the Debian packages whose program or file is missing: packages.sh PROGRAM:PACKAGE[:SERVICE]…
# If it installs a package, it first masks the systemd service, so that the service does not start on this machine.
# It needs root only if something is missing. Python's module venv is always installed.
set -eu
# `su` and sudo may leave these folders out.
PATH=$PATH:/usr/sbin:/sbin

missing=""
services=""
for entry in python3:python3 "$@"; do
    if command -v "${entry%%:*}" >/dev/null 2>&1; then continue; fi
    package=${entry#*:}
    missing="$missing ${package%:*}"
    case $package in *:*) services="$services ${package#*:}" ;; esac
done
python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing="$missing python3-venv"
[ -n "$missing" ] || exit 0
command -v apt-get >/dev/null 2>&1 || {
    echo "set-up: these packages are missing, and there is no apt-get to install them:$missing" >&2
    exit 1
}
[ "$(id -u)" = 0 ] || { echo "set-up: these packages are missing; run: sudo apt-get install$missing" >&2; exit 1; }
echo "set-up: installing$missing"
if [ -n "$services" ] && [ -d /run/systemd/system ]; then systemctl mask $services; fi
sh "$(dirname "$0")/wait-for-apt.sh" apt-get update -qq
sh "$(dirname "$0")/wait-for-apt.sh" apt-get install -y -qq --no-install-recommends $missing >/dev/null
