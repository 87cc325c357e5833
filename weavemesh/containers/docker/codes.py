"""Problem codes for the Docker integration."""

from weavemesh.base.problem import Code

DOCKER_UNREACHABLE = Code(
    name="docker-unreachable",
    meaning="dockerd runs, but does not answer the agent. New Docker containers cannot join the mesh.",
    cause="Try `docker -H unix:///run/docker.sock info`. `journalctl -u docker` shows the log of dockerd.",
    remedy="Let dockerd listen at /run/docker.sock, too. If it is only busy, wait: the agent tries again. Restart it "
    "only if it hangs, because that stops its containers unless `live-restore` is set.",
)
DOCKER_PLUGIN_FAILED = Code(
    name="docker-plugin-failed",
    meaning="The agent cannot serve dockerd as its network plugin, or cannot learn the names of its containers.",
    cause="The message has the reason. Only one agent of a host can have /run/docker/plugins/weavemesh.sock.",
    remedy="Follow the remedy in the message. The agent tries again every 2 s.",
)
CONTAINER_CUT_OFF = Code(
    name="container-cut-off",
    meaning="`down` or `reset` has cut a container off from Docker's bridges, and it has not rejoined the mesh.",
    cause="The agent's log has dockerd's error, if there was one. `ip link` shows the alias `cut off by weavemesh`.",
    remedy="Restart the container.",
)
BRIDGE_UNGUARDED = Code(
    name="bridge-unguarded",
    meaning="On Docker's bridges, a container can evade its egress rules at its start, or with a forged source.",
    cause="The kernel refuses the nftables table `weavemesh-bridge-ports`, which has the family `bridge`.",
    remedy="Use a kernel with CONFIG_NF_TABLES_BRIDGE.",
)
DOCKER_NETWORK_FAILED = Code(
    name="docker-network-failed",
    meaning="The agent cannot create the Docker network `weavemesh`, so containers cannot start in it.",
    cause="`docker network inspect weavemesh` shows a network that has the name. The log of dockerd may say more.",
    remedy="Disconnect the containers from that network, and remove it. The agent then creates its own.",
)
DOCKER_SUBNETS = Code(
    name="docker-subnets",
    meaning="A Docker subnet overlaps the range of the mesh, or Docker has no free subnet. Containers cannot join.",
    cause="`docker network inspect NAME` shows the subnets of a network, and `docker info` the address pools.",
    remedy="Set `bip` and `default-address-pools` in Docker's daemon.json to ranges outside the mesh, and restart "
    "Docker. Remove the networks that overlap.",
)
CONTAINER_NOT_STARTED = Code(
    name="container-not-started",
    meaning="Docker could not restart a container because of the mesh, and the agent cannot start it either.",
    cause="The message has dockerd's error. Often another container has taken the address of `--ip`.",
    remedy="Remove that cause. The agent tries again until you run `docker update --restart no NAME`.",
)
PORT_NOT_PUBLISHED = Code(
    name="port-not-published",
    meaning="A container listens only at its mesh address, which Docker's published ports do not reach.",
    cause="Its server usually binds its own hostname.",
    remedy="Let the server listen at 0.0.0.0.",
)
