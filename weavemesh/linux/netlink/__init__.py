"""Netlink sockets, and the protocols on them: routing, conntrack, NFLOG and NFQUEUE."""
