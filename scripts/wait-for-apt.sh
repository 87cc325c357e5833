#!/bin/sh
# Runs apt-get or dpkg, and waits up to ten minutes while another one holds a lock: wait-for-apt.sh COMMAND…
# apt's option DPkg::Lock::Timeout covers neither the package lists nor the downloads.
set -eu
export LC_ALL=C DEBIAN_FRONTEND=noninteractive
tries=0
while :; do
    status=0
    { errors=$("$@" 2>&1 >&3 3>&-) || status=$?; } 3>&1
    tries=$((tries + 1))
    [ $status != 0 ] && [ $tries != 300 ] || break
    case $errors in *"Could not get lock"* | *"locked by another process"*) ;; *) break ;; esac
    [ $tries != 1 ] || echo "waiting for another apt" >&2
    sleep 2
done
[ -z "$errors" ] || printf '%s\n' "$errors" >&2
exit $status
