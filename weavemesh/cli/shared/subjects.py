"""Short introductions to the subjects that users ask `weavemesh help` about."""

from typing import Final, NamedTuple


class Subject(NamedTuple):
    words: tuple[str, ...]
    """What users call the subject. The search for related commands, options and problems uses the first word."""
    text: str
    page: str
    """The page of the manual, below docs/."""


SUBJECTS: Final = (
    Subject(
        ("docker", "container", "containers"),
        "Containers join the mesh through a Docker network: `docker run --network weavemesh $(weavemesh dns-args) "
        "IMAGE`. For a Compose project, run `weavemesh compose` in its directory, and then `docker compose up`.",
        "guides/docker.md",
    ),
    Subject(
        ("runtime", "podman", "containerd", "nerdctl", "quadlet", "netavark", "rootless"),
        "As root, Podman 5 has the network weavemesh. Other runtimes use the CNI plugin, which `weavemesh cni install` "
        "installs. `weavemesh attach` connects a container that already runs.",
        "guides/container-runtimes.md",
    ),
    Subject(
        ("dns", "names"),
        "Each agent resolves the hosts and containers of the whole mesh, such as web.mesh.internal, at 169.254.1.1. "
        "`weavemesh ps --all` lists the names.",
        "guides/dns.md",
    ),
    Subject(
        ("mtu",),
        "The agent measures the MTU of each path, so the option is rarely needed. `weavemesh netcheck` shows the "
        "results.",
        "concepts/paths.md",
    ),
    Subject(
        ("firewall", "firewalls", "ports", "ufw", "firewalld", "iptables"),
        "Hosts reach each other at port 6783, TCP and UDP. A host with devices also needs UDP port 6787, and a relay "
        "UDP ports 26783 to 26910.",
        "guides/nat-and-firewalls.md",
    ),
    Subject(
        ("nat", "relay", "relays", "derp", "stun"),
        "Hosts behind NATs connect directly where they can, and otherwise through another host of the mesh. "
        "`weavemesh netcheck` shows this host's NAT type and paths.",
        "guides/nat-and-firewalls.md",
    ),
    Subject(
        ("kubernetes", "k8s", "kubectl", "helm"),
        "`weavemesh manifest` prints the objects that run weavemesh on all nodes, and `kubectl weavemesh` asks their "
        "agents.",
        "guides/kubernetes.md",
    ),
    Subject(
        ("systemd", "systemctl", "boot", "service"),
        "`weavemesh up --enable` starts the agent at each boot, and `weavemesh set` stores its options.",
        "guides/install.md",
    ),
    Subject(
        ("upgrade", "update", "rollback"),
        "Upgrade one host at a time: install the new release, and then restart the agent. Containers stay connected.",
        "guides/upgrade-and-backup.md",
    ),
    Subject(
        ("laptop", "phone", "exit-node", "wg-quick", "android", "ios", "macos", "windows"),
        "`weavemesh device add NAME` prints a configuration for the WireGuard app or wg-quick. With --internet, the "
        "device also reaches the internet through this host.",
        "guides/devices.md",
    ),
    Subject(
        ("backup", "backups", "back-up", "recovery"),
        "Keep the cluster secret, the mesh file and the private admin key, and a lost host can be replaced. To keep a "
        "host's identity and addresses too, save /etc/weavemesh and /var/lib/weavemesh, and encrypt that copy.",
        "guides/upgrade-and-backup.md",
    ),
    Subject(
        ("wildcard", "wildcards"),
        "A key under `names` in the mesh file can be a wildcard, as in '*.apps.example.com', and so can a `domain:` "
        "in a policy. Selectors have no wildcards.",
        "reference/mesh-file.md",
    ),
    Subject(
        ("ephemeral", "ci", "runner", "runners", "github", "gitlab", "autoscaling", "spot"),
        "Start CI runners and autoscaled machines with `weavemesh up --ephemeral`. Such a host is removed once it has "
        "been silent for its lease, and its silence is no problem.",
        "guides/hosts.md",
    ),
    Subject(
        ("automation", "ansible", "cloud-init", "terraform"),
        "A release's install.sh installs weavemesh and joins the mesh in one line, which `weavemesh invite --install "
        "URL` prints.",
        "guides/automation.md",
    ),
    Subject(
        ("reverse-proxy", "self-hosting", "caddy", "nginx", "traefik"),
        "A reverse proxy in the mesh reaches the containers of all hosts by name, also behind a NAT. Only its own "
        "host needs a public address.",
        "guides/self-hosting.md",
    ),
    Subject(
        ("lan", "subnet-router", "failover"),
        "A host can be the gateway to a network behind it. Name the network under `routes` in the mesh file, with "
        "several gateways for failover.",
        "guides/routes.md",
    ),
    Subject(
        ("metrics", "monitoring", "grafana", "dashboard", "alert", "alerts"),
        "`weavemesh set --metrics-addr` makes the agent serve metrics for Prometheus. The guide has alerts and a "
        "dashboard.",
        "guides/monitoring.md",
    ),
    Subject(
        ("map", "gui"),
        "`weavemesh ui` shows the hosts, their containers and all connections in a browser.",
        "guides/monitoring.md",
    ),
    Subject(
        ("mesh-file", "yaml"),
        "The mesh file has the policies, routes and DNS names of all hosts. `weavemesh apply FILE` signs it, and "
        "every host receives it.",
        "guides/mesh-file.md",
    ),
    Subject(
        ("acl", "acls"),
        "Network policies say which containers may connect to which. They belong under `policies` in the mesh file, "
        "and `weavemesh why A B tcp/80` explains their verdict.",
        "guides/network-policy.md",
    ),
    Subject(
        ("security", "compromised", "stolen"),
        "Whoever has the cluster secret is a member. `weavemesh expel NAME` shuts a host out by changing that secret "
        "on all others.",
        "guides/secrets.md",
    ),
    Subject(
        ("token",),
        "`weavemesh invite` prints an invitation, with which a new host gets the cluster secret and joins.",
        "guides/hosts.md",
    ),
    Subject(
        ("troubleshooting", "offline"),
        "`weavemesh status` names each problem and its remedy, `weavemesh why A B` explains one connection, and "
        "`weavemesh check` sends real packets.",
        "guides/troubleshooting.md",
    ),
    Subject(
        ("performance", "speed", "latency"),
        "`weavemesh status` shows each tunnel's round-trip time, and what slows it: a relay, TCP, loss, or WireGuard "
        "in userspace.",
        "performance.md",
    ),
    Subject(
        ("mdns",),
        "Multicast reaches the containers of all hosts, and `weavemesh status multicast` lists the groups. The guide "
        "has a recipe for mDNS.",
        "guides/multicast.md",
    ),
    Subject(
        ("k3s", "rke2", "k0s", "talos"),
        "weavemesh replaces a distribution's own network plugin. The guide says how to turn that off, and where the "
        "CNI directories are.",
        "guides/kubernetes-distributions.md",
    ),
    Subject(
        ("weave-net", "weave", "migrate", "migration"),
        "Many commands have the names of Weave Net's, but the two cannot form one mesh.",
        "guides/migrating-from-weave-net.md",
    ),
    Subject(
        ("swarm",),
        "`weavemesh compose` lets the services of a Compose project run on several hosts, without Swarm.",
        "guides/docker.md",
    ),
)
