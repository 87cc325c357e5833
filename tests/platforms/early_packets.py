"""A network service that sends two datagrams at boot, before the agent starts, and counts those that leave."""

import json

_UNIT = """
[Unit]
After=network-pre.target nftables.service
Before=weavemesh.service
[Service]
Type=oneshot
ExecStart=ip link add early type veth peer name wire
ExecStart=ip link set early addrgenmode none arp off
ExecStart=ip link set early up
ExecStart=ip link set wire up
ExecStart=ip address add 198.18.0.1/24 dev early
ExecStart=ip route add default via 198.18.0.2 metric 9999
ExecStart=-bash -c "echo >/dev/udp/203.0.113.9/9; echo >/dev/udp/10.40.0.9/9"
ExecStart=sh -c "ip -json -stats link show early >/run/early.json"
ExecStart=ip link delete early
[Install]
WantedBy=multi-user.target
"""


def send_at_boot(host):
    """Enable the service, and Debian's nftables.service, which flushes all rules. The host needs iproute2."""
    host.path("/etc/systemd/system/early.service").write_text(_UNIT)
    host("systemctl enable early nftables")


def remove_sender(host):
    """Remove the service. While its unit refers to weavemesh.service, systemd lists that as a missing unit."""
    host("systemctl disable early; rm /etc/systemd/system/early.service; systemctl daemon-reload")


def leaked_at_boot(host):
    """Return whether the datagram for the mesh has left in clear text. The one for the internet must have left."""
    (link,) = json.loads(host("cat /run/early.json"))
    return {1: False, 2: True}[link["stats64"]["tx"]["packets"]]
