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
        ("runtime", "podman", "containerd", "nerdctl"),
        "Runtimes other than Docker use the CNI plugin, which `weavemesh cni install` installs. `weavemesh attach` "
        "connects a container that already runs.",
        "guides/container-runtimes.md",
    ),
    Subject(
        ("dns", "names"),
        "Each agent resolves the hosts and containers of the whole mesh, such as web.mesh.internal, at 169.254.1.1. "
        "`weavemesh ps --all` lists the names.",
        "guides/dns-and-multicast.md",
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
        ("upgrade", "update"),
        "Upgrade one host at a time: install the new release, and then restart the agent. Containers stay connected.",
        "guides/upgrade-and-backup.md",
    ),
    Subject(
        ("laptop", "phone", "exit-node", "wg-quick"),
        "`weavemesh device add NAME` prints a configuration for the WireGuard app or wg-quick. With --internet, the "
        "device also reaches the internet through this host.",
        "guides/devices.md",
    ),
)
