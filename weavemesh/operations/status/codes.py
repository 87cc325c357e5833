"""Codes for the problems that `weavemesh status` finds on this host and on the paths to its peers."""

from weavemesh.base.problem import Code
from weavemesh.linux import codes as linux

NOT_READY = Code(
    name="not-ready",
    meaning="The agent is still starting, or is joining another mesh. New pods get no network until it is ready.",
    cause="The message says what it waits for. The agent's log has the steps so far.",
    remedy="Wait some seconds. If the step stays the same, look for warnings in the log.",
)
TUNNEL_DEVICE_DOWN = Code(
    name="tunnel-device-down",
    meaning="The tunnel device is missing or down, so packets to other hosts are dropped.",
    cause="`ip link show wm0` shows its state. `ip monitor link` shows when another process changes it.",
    remedy="The agent restores it within seconds. If it does not, its log says why.",
    follows=(linux.TUNNEL_DEVICE_FAILED, linux.KEEPS_CHANGING),
)
CONNTRACK_FULL = Code(
    name="conntrack-full",
    meaning="The kernel tracks almost as many connections as it may. At the limit it drops new ones, also those of "
    "pods.",
    cause="`conntrack -L` lists them, and `weavemesh flows` those of pods.",
    remedy="Raise net.netfilter.nf_conntrack_max on the host, also in a file in /etc/sysctl.d.",
)
FORWARDING_OFF = Code(
    name="forwarding-off",
    meaning="The kernel does not forward packets, so pods reach only this host.",
    cause="Another process has changed the setting that the message names, often by a file in /etc/sysctl.d.",
    remedy="Run the `sysctl` command of the message, and correct that file.",
    follows=(linux.SYSCTL_FAILED, linux.KEEPS_CHANGING),
)
NEIGHBOURS_FULL = Code(
    name="neighbours-full",
    meaning="The kernel's neighbour table is full, so this host cannot reach further hosts or pods.",
    cause="`ip neigh | wc -l` counts the entries. All network namespaces of a machine share the limit.",
    remedy="Run the `sysctl` command of the message on the host, and add the setting to a file in /etc/sysctl.d.",
    follows=(linux.SYSCTL_FAILED,),
)
ROUTE_MISSING = Code(
    name="route-missing",
    meaning="A route to a pod or to the block of a host is missing, so packets to it are dropped.",
    cause="The agent has not added it yet, which can take a while on an overloaded host. If another process keeps "
    "removing it, the status also reports `keeps-changing`. `ip monitor route` shows each change.",
    remedy="Wait: the agent adds the route by itself. If the problem stays, see the agent's log.",
    follows=(linux.ROUTE_FAILED,),
)
ROUTE_OVERRIDDEN = Code(
    name="route-overridden",
    meaning="A route or routing rule of another process, often a VPN, takes packets that are meant for the mesh.",
    cause="`ip route get ADDRESS` shows where packets for a pod go. `ip rule` lists the rules.",
    remedy="Remove that route, or add the rule of the message, which comes before those of other programs.",
)
PEER_UNREACHABLE = Code(
    name="peer-unreachable",
    meaning="The agent of another host answers on no control link, neither directly nor through other hosts.",
    cause="The message has the last error. Run `weavemesh status` on that host, and test its TCP port 6783 from here.",
    remedy="Start its agent, or open the port. If the host is gone for good, run `weavemesh rmpeer NAME`.",
)
NO_TUNNEL = Code(
    name="no-tunnel",
    meaning="The agent of another host answers, but its tunnel does not. Packets between the pods of both hosts are "
    "lost.",
    cause="`weavemesh why NAME` says which paths were tried. `weavemesh netcheck` shows whether UDP passes at all.",
    remedy="Wait if one of the hosts has just started or is overloaded. Otherwise open port 6783 between them, for UDP "
    "or at least for TCP. If both are behind NATs, add a host that both reach: it becomes their relay.",
)
AGENT_SLOW = Code(
    name="agent-slow",
    meaning="The tunnel to another host works, but its agent answers late or not at all. Running pods are not "
    "affected, but that host is slow to start pods and to learn of changes.",
    cause="The agent is paused or short of CPU time, or a firewall drops its probes to UDP port 6784 in the tunnel.",
    remedy="Run `weavemesh status` on that host. Reduce its load, or raise the agent's CPU request or limit.",
)
PACKET_LOSS = Code(
    name="packet-loss",
    meaning="The path to another host has kept losing 15 % of its packets or more, and no better path was found.",
    cause="A saturated or faulty link, or a limit on UDP. If the paths to all hosts are affected, it is this host's "
    "uplink. `weavemesh why NAME` shows the path.",
    remedy="Relieve or repair that link, or add a host that both reach: it becomes their relay. Hosts before release "
    "0.5.0 do not leave a lossy path, so upgrade them.",
)
UDP_BLOCKED = Code(
    name="udp-blocked",
    meaning="UDP is blocked or unreliable between this host and another one, so their agents carry the packets "
    "over TCP. They stay encrypted, but are slower, and stop while either agent restarts.",
    cause="Usually a firewall. `weavemesh netcheck` shows whether UDP passes to any host, and `weavemesh why NAME` "
    "which addresses were tried.",
    remedy="Open the UDP ports that the message names; the tunnels then return to UDP within 30 s. If they were open, "
    "remove what filters or throttles WireGuard, and allow ten minutes. If you cannot, "
    "start one of the two hosts with `--expect-tcp`.",
)
TARGET_UNREACHABLE = Code(
    name="target-unreachable",
    meaning="No agent answers at an address that was given to `weavemesh up` or `weavemesh connect`.",
    cause="`weavemesh status targets` shows the last error for each address.",
    remedy="Start the agent there, or open its TCP port. If the address is no longer needed, run `weavemesh forget "
    "ADDRESS`.",
)
VERSIONS_APART = Code(
    name="versions-apart",
    meaning="Hosts of the mesh run releases that are not adjacent, such as 0.2 and 0.4. They may work together, but "
    "that is neither tested nor promised.",
    cause="`weavemesh status peers` shows the version that each host reports.",
    remedy="Upgrade the hosts with the oldest release, and restart their agents.",
)
HOST_TOO_OLD = Code(
    name="host-too-old",
    meaning="Another host runs a release that lacks something that this host uses.",
    cause="The message says what it lacks. `weavemesh status peers` shows the version that each host reports.",
    remedy="Upgrade that host, and restart its agent.",
)
MORE_PROBLEMS = Code(
    name="more-problems",
    meaning="There are more problems with hosts or with the address ring than the status lists.",
    cause="`weavemesh status peers` and `weavemesh status ipam` show all hosts and all problems of the ring.",
    remedy="Solve the listed problems first. The others often have the same cause.",
)
PODS_UNREADABLE = Code(
    name="pods-unreadable",
    meaning="The agent cannot list the interfaces of this host's pods, so the status lacks them.",
    cause="The message has the kernel's error. `ip link` asks for the same list.",
    remedy="Ask again. If the problem stays, see the kernel's log with `dmesg`.",
)
