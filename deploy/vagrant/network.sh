#!/bin/sh
# Configures routes and NAT of a machine: network.sh nat | network.sh host [VIA]
#   nat    the router of cloud b, which masquerades the cloud behind its own address
#   host   a host, which reaches the internet directly or through the router VIA
set -eu
internet=198.51.100.0/24
cloud_b=10.77.0.0/24
# Like scripts/wait-for-apt.sh, which the router does not have. At the first boot, apt's daily job may hold a lock.
apt_get() {
    tries=0
    until errors=$(LC_ALL=C DEBIAN_FRONTEND=noninteractive apt-get -qq "$@" 2>&1 >/dev/null); do
        tries=$((tries + 1))
        if [ $tries = 300 ] || ! echo "$errors" | grep -q 'Could not get lock'; then echo "$errors" >&2; return 1; fi
        sleep 2
    done
}
command -v nft >/dev/null && command -v ip >/dev/null && command -v tcpdump >/dev/null || {
    apt_get update
    apt_get install -y --no-install-recommends nftables iproute2 tcpdump
}
case $1 in
    nat)
        echo 1 >/proc/sys/net/ipv4/ip_forward
        # The first two lines remove the table of an earlier run.
        nft -f - <<END
add table ip cloud_b
delete table ip cloud_b
table ip cloud_b {
    chain postrouting {
        type nat hook postrouting priority srcnat;
        ip saddr $cloud_b ip daddr $internet masquerade
    }
    chain forward {
        type filter hook forward priority filter; policy drop;
        ct state established,related accept
        ip saddr $cloud_b accept
    }
}
END
        ;;
    host) [ -z "${2:-}" ] || ip route replace $internet via "$2" ;;
esac
