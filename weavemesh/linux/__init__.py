"""Access to Linux: netlink, WireGuard, network namespaces, nftables, sysctl, other firewalls."""
