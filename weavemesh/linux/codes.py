"""Codes for problems with the Linux kernel, and with other software that changes the kernel's network configuration."""

from weavemesh.base.problem import Code

NO_PERMISSION = Code(
    name="no-permission",
    meaning="The agent may not configure networks or open raw sockets, so it cannot start.",
    cause="It needs the capabilities CAP_NET_ADMIN and CAP_NET_RAW. A container, SELinux or AppArmor can withhold "
    "them from root.",
    remedy="Run the agent as root, or give its container or service these capabilities.",
)
NO_WIREGUARD = Code(
    name="no-wireguard",
    meaning="The host does not have the WireGuard that `--datapath` asks for, so the agent cannot start.",
    cause="`modprobe wireguard` shows whether the kernel has it, and `which wireguard-go` whether that is installed.",
    remedy="Load the kernel's module (Linux 5.6 or later), or install wireguard-go.",
)
NO_IPV6 = Code(
    name="no-ipv6",
    meaning="The kernel has no IPv6. Pods of this host have only IPv4.",
    cause="Look for `ipv6.disable=1` in /proc/cmdline.",
    remedy="Boot the host without that parameter.",
)
INTERFACE_TAKEN = Code(
    name="interface-taken",
    meaning="The name of the tunnel device belongs to another interface, or to an agent in another network namespace.",
    cause="`ip -d link show wm0` shows what has the name.",
    remedy="Remove that interface, or choose another name with `--interface`.",
)
UDP_PORT_TAKEN = Code(
    name="udp-port-taken",
    meaning="Another process has a UDP port that the tunnels or their probes need.",
    cause="`ss -ulpn` lists the UDP ports with their processes. `wg show` lists those of other WireGuard devices.",
    remedy="End that process, or choose another port with `--port`.",
)
TUNNEL_DEVICE_FAILED = Code(
    name="tunnel-device-failed",
    meaning="The agent cannot create, read or change the tunnel device. Packets to some or all hosts are dropped.",
    cause="The message names the step and the answer of the kernel or of wireguard-go. `dmesg` may say more.",
    remedy="The agent tries again every 2 s. If the problem stays and the host is not overloaded, delete the device "
    "with `ip link del wm0`. That interrupts all tunnels until the agent has created it again.",
)
ROUTE_FAILED = Code(
    name="route-failed",
    meaning="The kernel refuses a route of the mesh. Packets to the pods behind it do not arrive.",
    cause="`ip route show NETWORK` shows whether another process has a route to the same destination.",
    remedy="Remove that route. The agent tries again every 2 s.",
)
SYSCTL_FAILED = Code(
    name="sysctl-failed",
    meaning="A kernel setting that pods need is wrong, and the agent cannot change it.",
    cause="Usually the agent runs in a container whose /proc/sys is read-only.",
    remedy="Run the `sysctl` command of the message on the host, and add the setting to a file in /etc/sysctl.d.",
)
KERNEL_FEATURE_MISSING = Code(
    name="kernel-feature-missing",
    meaning="A capability that is in use needs a part of the kernel that this host lacks. All others still work.",
    cause="The message names the module or the build option. `modprobe MODULE` says why a module cannot be loaded.",
    remedy="Install the package with the module, or boot a kernel that has it. Then restart the agent.",
)
NFTABLES_FAILED = Code(
    name="nftables-failed",
    meaning="The kernel refuses an nftables table. The packet filter, policies, names, mirrors or relays need it.",
    cause="The message has the kernel's error. `lsmod | grep nf` lists the loaded modules.",
    remedy="Use Linux 5.3 or newer, with the module nf_tables and the modules nft_*. The agent tries again every 2 s.",
)
LEFTOVERS_STAY = Code(
    name="leftovers-stay",
    meaning="The agent cannot remove the nftables tables or interfaces that a later release may have left. After a "
    "downgrade, they can forward packets that policies deny.",
    cause="The message has the kernel's error. `nft list tables` and `ip link` show what is there.",
    remedy="Fix what the message names. The agent tries again every 10 s.",
    follows=(NFTABLES_FAILED,),
)
PACKET_LOG_FAILED = Code(
    name="packet-log-failed",
    meaning="The agent does not get the packets that nftables logs, so it cannot show what policies deny. The "
    "policies are enforced.",
    cause="/proc/net/netfilter/nfnetlink_log lists the groups in use, with process ids. It is missing without the "
    "kernel's module.",
    remedy="Let the other process use another group, or run `modprobe nfnetlink_log`.",
)
FIREWALL_DROPS = Code(
    name="firewall-drops",
    meaning="Another firewall drops packets of pods, their DNS queries, or the probes of tunnels.",
    cause="The message names the filter. `nft list ruleset` shows its rules.",
    remedy="Run the command of the message, and add its rules to the configuration of that firewall.",
)
BRIDGE_BLOCKED = Code(
    name="bridge-blocked",
    meaning="On a Docker host, iptables drops the traffic of virtual machines or containers on another bridge.",
    cause="FORWARD has Docker's policy DROP, and `sysctl net.bridge` shows that it also sees bridged packets. Docker "
    "28 enables that when the first mesh container starts.",
    remedy="Accept the bridge's packets with the command in the message. If you want them dropped, use `-j DROP`.",
)
FIREWALL_UNREADABLE = Code(
    name="firewall-unreadable",
    meaning="The agent cannot read or change another firewall, which may drop packets of pods.",
    cause="Run `iptables -S` and `nft list ruleset` as root.",
    remedy="Install the package iptables if the kernel has rules of it. Otherwise fix what those commands report.",
)
KEEPS_CHANGING = Code(
    name="keeps-changing",
    meaning="Another process keeps changing the tunnel device, routes or settings of the mesh. The agent restores "
    "them every 10 s, and packets are lost until then.",
    cause="The message names the process if the kernel tells it. `ip monitor` shows the changes.",
    remedy="Tell that process to leave the interfaces `wm*` and their routes alone. Often it is NetworkManager, "
    "systemd-networkd or a script.",
)
