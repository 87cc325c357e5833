#!/bin/sh
# Starts weavemesh on a host where it is installed: start.sh SECRET ADVERTISE [HOST…]
#   SECRET      file with the cluster secret; it is moved to /etc/weavemesh/secret
#   ADVERTISE   address at which others reach this host; - if it is behind a NAT
#   HOST…       hosts to join; without any, this host creates the mesh
set -eu
secret=$1 advertise=$2
shift 2
install -d -m 700 /etc/weavemesh
install -m 600 "$secret" /etc/weavemesh/secret
rm -f "$secret"
{
    echo "WEAVEMESH_TARGETS=\"$*\""
    [ "$advertise" = - ] || echo "WEAVEMESH_ADVERTISE=$advertise"
} >/etc/weavemesh/options
systemctl --quiet enable --now weavemesh || {
    journalctl --unit weavemesh --lines 20 --output cat --no-pager >&2
    echo "start.sh: the service did not start; its log is above" >&2
    exit 1
}

# The machines start in parallel, so the host to join may still be booting.
deadline=$(($(date +%s) + 900))
# Polling `weavemesh status` would take the CPU from the agent on an emulated machine.
is_ready() { systemctl show --property StatusText --value weavemesh | grep -q '^ready'; }
is_ready || {
    echo "Waiting to join the mesh"
    until is_ready; do
        [ "$(date +%s)" -lt $deadline ] || {
            weavemesh status || true
            echo "start.sh: this host has not joined the mesh; run \`vagrant up --provision\` to start all machines" >&2
            exit 1
        }
        sleep 2
    done
}

# A host that is joining at this moment has no tunnel yet, which the status reports as a problem.
echo "Waiting until all is well, for at most five minutes"
deadline=$(($(date +%s) + 300))
until status=$(weavemesh status) || [ "$(date +%s)" -ge $deadline ]; do
    sleep 5
done
echo "$status"
