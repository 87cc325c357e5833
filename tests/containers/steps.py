"""The actions of rows that take more than one script in the client."""

import time
from contextlib import ExitStack, contextmanager

from tests.containers.model import Steps
from tests.toolkit.lab import wait_until
from weavemesh.containers.docker.plugin import RESTART_S

_CUT_LINKS = "for link in $(ls /sys/class/net); do ip link set $link down; done"
_CONSUL = "cd $(mktemp -d); exec consul agent -data-dir . -disable-host-node-id"
_OWN_IPV4 = "$(hostname -i | tr ' ' '\\n' | grep -v :)"


def steps(**settings):
    return lambda function: Steps(function, **settings)


def from_outside(script):
    return Steps(lambda scene: scene.run(script, on=scene.site.router))


def on_its_host(script):
    """Run a script on the server's host."""
    return Steps(lambda scene: scene.run(script, on=scene.server.engine.machine))


@contextmanager
def _stopped(scene):
    """The server is down during the block, and for longer than `docker restart` takes."""
    scene.server.kill()
    try:
        yield
        time.sleep(RESTART_S + 1)
    finally:
        scene.server.start()
        scene.wait_until_ready()


@contextmanager
def _idle_connection(scene):
    """Yield a function that sends a request over a connection that is open now, and returns the outcome."""
    with scene.client.running("exec probe idle $SERVER_IPV4", **scene.variables()) as client:
        assert client.stdout.readline() == "connected\n"
        yield lambda: client.communicate("\n")[0]


@steps(is_long=True)
def kill_server(scene):
    """Use an open connection to a server that was killed, and try a new one."""
    with _idle_connection(scene) as request, _stopped(scene):
        old = "ends" if request().strip() in {"closed", "reset"} else "stays"
        # On a bridge, the client would first wait for its ARP entry to expire.
        new = scene.run("ip neighbour flush all; probe source $SERVER_IPV4")
    return f"{old}, {'fails' if new in {'refused', 'No route to host', 'Network is unreachable'} else new}"


@steps(is_long=True)
def cut_power(scene):
    """Use an open connection to a server that has vanished without a packet, and has started again."""
    with _idle_connection(scene) as request:
        scene.server.run(_CUT_LINKS)
        with _stopped(scene):
            pass
        return request()


@steps(is_long=True)
def stop_and_start(scene):
    """Its name must lead to the server again, whatever its address is."""
    before = scene.server.ipv4
    with _stopped(scene):
        pass
    return "same address" if scene.server.ipv4 == before else "new address"


@steps(needs=("consul",), uses_server=False)
def start_consul(scene):
    with scene.client.running(_CONSUL) as consul:
        for line in consul.stdout:
            if "Consul agent running" in line:
                return "runs"
            if "Multiple private IPv4 addresses" in line:
                return "finds several addresses"
        return "exits"


@steps(needs=("consul",))
def join_consul(scene):
    """Both agents bind to the IPv4 address of their hostname. Returns the addresses of the live members."""
    agent = f"{_CONSUL} -bind {_OWN_IPV4} >/dev/null"
    with (
        scene.server.running(f"{agent} -node b -server -bootstrap"),
        scene.client.running(f"{agent} -node a -retry-join $SERVER_IPV4 -retry-interval 1s", **scene.variables()),
    ):
        wait_until(lambda: "Success" in scene.run("consul kv put greeting hello"), what="a write through the client")
        return scene.run("consul members | sort | awk '/alive/ { print $2 }' | cut -d: -f1")


@steps(needs=("redis-server",))
def form_redis_cluster(scene):
    """Create a cluster by names, with one node in the client. Returns the addresses that it announces."""
    nodes = ((scene.client, 7001), (scene.server, 7002), (scene.server, 7003))
    server = "cd $(mktemp -d); exec redis-server --cluster-enabled yes --protected-mode no --port $PORT >/dev/null"

    def wait_for(text, request):
        for container, port in nodes:
            wait_until(lambda: text in container.run(f"redis-cli -p {port} {request}"), what=text)  # noqa: B023

    with ExitStack() as stack:
        for container, port in nodes:
            stack.enter_context(container.running(server, PORT=port))
        wait_for("PONG", "ping")
        names = " ".join(f"{container.dns_name}:{port}" for container, port in nodes)
        created = scene.run(f"timeout $DEADLINE_S redis-cli --cluster create {names} --cluster-yes")
        assert "All 16384 slots covered" in created, created
        wait_for("cluster_state:ok", "cluster info")
        # These keys belong to three different nodes.
        assert scene.run("for key in a b c; do redis-cli -c -p 7001 set $key 1; done").split() == ["OK"] * 3
        return scene.run("redis-cli -p 7001 cluster nodes | cut -d' ' -f2 | sort -t@ -k2 | sed 's/:700.*//'")
