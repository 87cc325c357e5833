"""Codes for problems with the Linux kernel, and with other software that changes the kernel's network configuration."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code

NO_PERMISSION = Code(
    name="no-permission",
    severity="fault",
    meaning="The agent may not configure networks, so it cannot start, or may not open raw sockets, so it finds no "
    "paths.",
    cause="It needs CAP_NET_ADMIN and CAP_NET_RAW. A container, SELinux or AppArmor can withhold them from root.",
    remedy="Run the agent as root, or give its container or service these capabilities.",
)
NO_WIREGUARD = Code(
    name="no-wireguard",
    severity="fault",
    meaning="The WireGuard implementation that `--datapath` selects is missing, so the agent cannot start.",
    cause="Try `modprobe wireguard` and `which wireguard-go`.",
    remedy="Load the kernel module (Linux 5.6 or later), or install wireguard-go.",
    node_remedy="load the kernel's module (`modprobe wireguard`, Linux 5.6 or later), or use wireguard-go; "
    f"{node.option('datapath')}",
)
NO_IPV6 = Code(
    name="no-ipv6",
    severity="fault",
    meaning="The kernel has no IPv6, so local containers have only IPv4.",
    cause="Look for `ipv6.disable=1` in /proc/cmdline.",
    remedy="Boot the host without that parameter.",
)
INTERFACE_TAKEN = Code(
    name="interface-taken",
    severity="fault",
    meaning="Another interface, or an agent in another network namespace, uses the tunnel device's name.",
    cause="See `ip -d link show wm0`.",
    remedy="Remove that interface, or run `weavemesh set --interface NAME`.",
    node_remedy="remove that interface, or choose another name; --interface is WEAVEMESH_INTERFACE in the DaemonSet, "
    "and an argument of weavemesh-wireguard",
)
UDP_PORT_TAKEN = Code(
    name="udp-port-taken",
    severity="fault",
    meaning="Another process uses a UDP port that the tunnels or their probes need.",
    cause="`ss -ulpn` lists the ports of processes, and `wg show` those of WireGuard devices.",
    remedy="Stop that process, or run `weavemesh set --port PORT`.",
    node_remedy="stop the process that has the port, which `ss -tulnp` shows, or choose another; "
    f"{node.option('port')}",
)
TUNNEL_DEVICE_FAILED = Code(
    name="tunnel-device-failed",
    severity="fault",
    meaning="The agent cannot create, read or change the tunnel device. Packets to some or all hosts are dropped.",
    cause="The message gives the step and the error from the kernel or wireguard-go. See also `dmesg`.",
    remedy="The agent retries every 2 s. If the problem persists and the host is not overloaded, run `ip link del "
    "wm0`. That interrupts all tunnels until the agent recreates the device.",
)
ROUTE_FAILED = Code(
    name="route-failed",
    severity="fault",
    meaning="The kernel rejects a mesh route, so the containers behind it are unreachable.",
    cause="`ip route show NETWORK` shows any conflicting route.",
    remedy="Remove that route. The agent retries every 2 s.",
)
SYSCTL_FAILED = Code(
    name="sysctl-failed",
    severity="fault",
    meaning="A kernel setting that containers need is wrong, and the agent cannot change it.",
    cause="Usually the agent runs in a container whose /proc/sys is read-only.",
    remedy="Run the suggested `sysctl` command on the host, and persist the setting in /etc/sysctl.d.",
)
KERNEL_FEATURE_MISSING = Code(
    name="kernel-feature-missing",
    # The feature may be the guard or network policies.
    severity="open",
    meaning="A feature in use needs kernel support that this host lacks. Other features still work.",
    cause="`modprobe MODULE` shows why loading fails.",
    remedy="Install the module, or boot a kernel that has it. Then restart the agent.",
    node_note=node.RESTART,
)
NFTABLES_FAILED = Code(
    name="nftables-failed",
    severity="open",
    meaning="The kernel rejects an nftables table needed for the packet filter, policies, names, mirrors or relays.",
    cause="`lsmod | grep nf` lists the loaded modules.",
    remedy="Use Linux 5.3 or later, with the nf_tables and nft_* modules. The agent retries every 2 s.",
)
RULESET_HAS_OUR_TABLES = Code(
    name="ruleset-has-our-tables",
    severity="warning",
    meaning="The ruleset that nftables.service loads has copies of the agent's tables. The kernel can refuse the whole "
    "file because of them, so that the service fails. If it loads them, outdated policies apply for a moment.",
    cause="`nft list ruleset` also prints the tables whose names begin with `weavemesh-`. Older kernels refuse those "
    "of multicast and mirrors at boot, because their interfaces do not exist yet.",
    remedy="Delete the lines that the message names. If nftables.service has failed, start it again.",
)
MARK_CONFLICT = Code(
    name="mark-conflict",
    severity="fault",
    meaning="A routing rule for marked connections misses those of containers, so their replies can take a wrong "
    "uplink.",
    cause="Policies use the top eight bits of the conntrack mark. A firewall rule copies the whole mark to packets, "
    "and `ip rule` shows a `fwmark` without a mask.",
    remedy="Give the routing rule a mask, as in `fwmark 0x2/0xffffff`, or restore only those bits of the mark.",
)
LEFTOVERS_STAY = Code(
    name="leftovers-stay",
    severity="open",
    meaning="The agent cannot remove nftables tables or interfaces that a newer release may have left. After a "
    "downgrade, they can forward packets that policies deny.",
    cause="See `nft list tables` and `ip link`.",
    remedy="Fix the reported error. The agent retries every 10 s.",
    follows=(NFTABLES_FAILED,),
)
PACKET_LOG_FAILED = Code(
    name="packet-log-failed",
    severity="fault",
    meaning="The agent cannot read the nftables packet log, so it cannot show denied connections. Policies are still "
    "enforced.",
    cause="/proc/net/netfilter/nfnetlink_log lists the log groups in use, with PIDs. It exists only if the module is "
    "loaded.",
    remedy="Move the other process to another group, or run `modprobe nfnetlink_log`.",
)
FIREWALL_DROPS = Code(
    name="firewall-drops",
    severity="fault",
    meaning="Another firewall drops container traffic, DNS queries or tunnel probes.",
    cause="`nft list ruleset` shows its rules.",
    remedy="Run the suggested command, and add its rules to that firewall's configuration.",
)
BRIDGE_BLOCKED = Code(
    name="bridge-blocked",
    severity="fault",
    meaning="On a Docker host, iptables drops the traffic of virtual machines or containers on another bridge.",
    cause="FORWARD has Docker's policy DROP, and `sysctl net.bridge` shows that it also sees bridged packets. Docker "
    "28 enables that when the first mesh container starts.",
    remedy="Run the suggested command to accept the bridge's packets. To keep dropping them, use `-j DROP`.",
)
FIREWALL_UNREADABLE = Code(
    name="firewall-unreadable",
    # A Docker host whose FORWARD policy cannot be set may route for its neighbours.
    severity="open",
    meaning="The agent cannot read or change another firewall, which may drop container traffic.",
    cause="Run `iptables -S` and `nft list ruleset` as root.",
    remedy="Install iptables if the kernel has iptables rules. Otherwise fix what those commands report.",
)
KEEPS_CHANGING = Code(
    name="keeps-changing",
    severity="fault",
    meaning="Another process keeps changing the mesh's tunnel device, routes or settings. Packets are lost until the "
    "agent restores them, every 10 s.",
    cause="It is often NetworkManager, systemd-networkd or a script. `ip monitor` shows the changes.",
    remedy="Configure that process to ignore the `wm*` interfaces and their routes.",
)
