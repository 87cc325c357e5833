"""Problem codes for the Docker integration."""

from weavemesh.base.problem import Code

DOCKER_UNREACHABLE = Code(
    name="docker-unreachable",
    severity="fault",
    meaning="dockerd is running but does not respond, so new containers cannot join the mesh.",
    cause="Try `docker -H unix:///run/docker.sock info` and `journalctl -u docker`.",
    remedy="Make dockerd also listen on /run/docker.sock. If it is busy, wait: the agent retries. Restart it only if "
    "it hangs, because that stops its containers unless `live-restore` is set.",
    # dockerd does not respond while it starts or stops.
    grace_s=30.0,
)
DOCKER_PLUGIN_FAILED = Code(
    name="docker-plugin-failed",
    severity="fault",
    meaning="The agent cannot act as Docker's network plugin, or cannot read container names.",
    cause="Only one agent per host can own /run/docker/plugins/weavemesh.sock.",
    remedy="Follow the remedy in the message. The agent retries every 2 s.",
)
BRIDGE_UNGUARDED = Code(
    name="bridge-unguarded",
    severity="open",
    meaning="On Docker's bridges, a container can evade its egress rules by spoofing its address. So no Docker "
    "container starts while a policy with egress rules could select it.",
    cause="The kernel rejects the nftables `bridge` table `weavemesh-bridge-ports`.",
    remedy="Use a kernel with CONFIG_NF_TABLES_BRIDGE.",
)
DOCKER_NETWORK_FAILED = Code(
    name="docker-network-failed",
    severity="fault",
    meaning="The agent cannot create the Docker network `weavemesh`, so containers cannot start in it.",
    cause="`docker network inspect weavemesh` shows any conflicting network. See also dockerd's log.",
    remedy="Disconnect that network's containers and remove it. The agent then creates its own.",
)
DOCKER_SUBNETS = Code(
    name="docker-subnets",
    severity="fault",
    meaning="A Docker subnet overlaps the mesh's range, or Docker has no free subnet. Containers cannot join.",
    cause="`docker network inspect NAME` shows subnets, and `docker info` shows address pools.",
    remedy="Set `bip` and `default-address-pools` in Docker's daemon.json to ranges outside the mesh, and restart "
    "Docker. Remove the networks that overlap.",
)
DOCKER_DEFAULTS_MISSING = Code(
    name="docker-defaults-missing",
    severity="open",
    meaning="Docker's network `docker_gwbridge` lacks the daemon's defaults. Published ports of mesh containers may "
    "listen on all addresses, or their MTU may be too large.",
    cause="The network is older than the defaults, or dockerd created it itself. Compare `docker network inspect "
    "docker_gwbridge` with `default-network-opts` and `mtu` in daemon.json.",
    remedy="Stop its containers, remove the network, and start them again. The agent then creates it.",
)
CONTAINER_NOT_STARTED = Code(
    name="container-not-started",
    severity="fault",
    meaning="Docker could not restart a container because of the mesh, and the agent cannot start it either.",
    cause="Often another container has taken the `--ip` address.",
    remedy="Fix the cause. The agent retries until you run `docker update --restart no NAME`.",
)
PORT_NOT_PUBLISHED = Code(
    name="port-not-published",
    severity="fault",
    meaning="A container listens only on its mesh address, which Docker's published ports do not reach.",
    cause="Usually its server binds to its own hostname.",
    remedy="Bind the server to 0.0.0.0.",
)
