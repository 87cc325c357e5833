"""Two Docker hosts in one mesh, a machine outside, and the containers of each network. All rows share them."""

import json
import os
import re
import subprocess
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from ipaddress import ip_address
from itertools import count

import yaml

from tests.containers.model import COMPOSE, DEADLINE_S, DOCKER, MESH, POD, PODMAN, SOURCE
from tests.containers.programs import IMAGE, PATH, Programs, import_image
from tests.toolkit.agent import share_secret, start_mesh
from tests.toolkit.compose import ComposeProject, install_compose
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import CNI_CONFIG, PROJECT, running, wait_until
from tests.toolkit.login import install
from tests.toolkit.podman import podman_on

HOSTS = ("192.0.2.1", "192.0.2.2")
ROUTER = "192.0.2.3"
OUTSIDE = ("198.51.100.1", "198.51.100.2")
"""The router's other addresses, which stand for servers in the internet."""

_ROLES = {"client": 0, "near": 0, "far": 1}
"""The containers of a network, and the index of each one's host."""
_SERVER = ("/programs/probe", "serve")
_PORTMAP = "/usr/lib/cni/portmap"
_OPEN_PORT = "iptables -I DOCKER-USER -p tcp --dport 80 -m conntrack --ctstate DNAT -j ACCEPT"
_IGNORE_ICMP = "table ip wm_no_icmp { chain in { type filter hook input priority 0; meta l4proto icmp drop; }; }"
_ADDRESS = re.compile(r"\b\d+(?:\.\d+){3}\b|\bf[de][0-9a-f]{2}:[0-9a-f:]+(?:%\w+)?")


class Container:
    """A container that runs the probe's server, and publishes its port 80 at `port` of its host."""

    def __init__(self, engine, name, *, dns_name, port):
        self.engine, self.name, self.dns_name, self.port = engine, name, dns_name, port
        self.pid = self.ipv4 = self.ipv6 = None

    def inspect(self):
        """Learn the process and the addresses of a container that has just started."""
        (details,) = json.loads(self.engine("inspect", self.name).stdout)
        (endpoint,) = details["NetworkSettings"]["Networks"].values()
        self.pid, self.ipv4, self.ipv6 = details["State"]["Pid"], endpoint["IPAddress"], endpoint["GlobalIPv6Address"]

    def command(self, script, **variables):
        """Return the host's command for a shell script in here. `docker exec` would cost more than most rows."""
        settings = [f"{name}={value}" for name, value in {"PATH": PATH, "DEADLINE_S": DEADLINE_S, **variables}.items()]
        return "nsenter", "-t", str(self.pid), "-m", "-u", "-n", "-i", "-p", "env", "-i", *settings, "sh", "-c", script

    def run(self, script, **variables):
        """Return what a script prints, including its errors."""
        result = self.engine.machine.run(*self.command(script, **variables), check=False, timeout_s=DEADLINE_S + 120)
        return (result.stdout + result.stderr).strip()

    @contextmanager
    def running(self, script, **variables):
        """Run a script during the block. Yields its process, which has pipes for text."""
        command = self.engine.machine.command(*self.command(f"echo $$; {script}", **variables))
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        with subprocess.Popen(command, text=True, **pipes) as process:
            pid = int(process.stdout.readline())
            try:
                yield process
            finally:
                if process.poll() is None:
                    self.run(f"kill -9 {pid}")

    def kill(self):
        self.engine("kill", self.name)

    def start(self):
        self.engine("start", self.name)
        self.inspect()


class PodContainer(Container):
    """Docker provides only the namespaces, as under a kubelet. The CNI plugins weavemesh and portmap connect them."""

    def inspect(self):
        self._pod = self.engine.namespace(self.name)
        self.pid = self.engine("inspect", "-f", "{{.State.Pid}}", self.name).stdout.strip()
        self._pod.result = json.loads(self._pod.cni("ADD", CNI_ARGS=f"IgnoreUnknown=1;K8S_POD_NAME={self.name}").stdout)
        self.ipv4, self.ipv6 = str(self._pod.ipv4), str(self._pod.ipv6)
        self._portmap("ADD")
        # Like a kubelet, list all addresses of the pod under its hostname.
        self.run(f'printf "%s $(hostname)\\n" {self.ipv4} {self.ipv6} >>/etc/hosts')

    def kill(self):
        super().kill()
        self._portmap("DEL")
        self._pod.cni("DEL")
        self.engine.machine.ip("netns", "delete", self.name)

    def _portmap(self, verb):
        mappings = [{"hostPort": self.port, "containerPort": 80, "protocol": name} for name in ("tcp", "udp")]
        config = {"type": "portmap", "prevResult": self._pod.result, "runtimeConfig": {"portMappings": mappings}}
        self.engine.machine.run(_PORTMAP, stdin=json.dumps(CNI_CONFIG | config), env=self._pod.cni_variables(verb))


@dataclass
class Scene:
    """The client and the server of a row."""

    site: "Site"
    client: Container
    server: Container

    def variables(self):
        """Return the environment of a row's script."""
        return {
            "SERVER": self.server.dns_name,
            "SERVER_IPV4": self.server.ipv4,
            "SERVER_HOST": HOSTS[self.site.hosts.index(self.server.engine.machine)],
            "SERVER_PORT": self.server.port,
            "OWN_HOST": HOSTS[0],
            "OWN_PORT": self.client.port,
            "OUTSIDE": OUTSIDE[0],
            "OUTSIDE2": OUTSIDE[1],
        }

    def run(self, script, *, on=None):
        """Return the output of a script in the client, or on a machine."""
        if on is None:
            return self.client.run(script, **self.variables())
        variables = {"PATH": f"{self.site.programs.directory}:{os.environ['PATH']}", "DEADLINE_S": DEADLINE_S}
        environment = {name: str(value) for name, value in (variables | self.variables()).items()}
        return on.run("sh", "-c", script, env=environment, timeout_s=DEADLINE_S + 120).stdout

    def in_words(self, output):
        """Replace the addresses in an output by words that are the same in all networks."""
        words = {HOSTS[0]: "host", HOSTS[1]: "other-host", ROUTER: "visitor", "127.0.0.1": "127.0.0.1"}
        for word, container in (("client", self.client), ("server", self.server)):
            words |= {container.ipv4: word, container.ipv6: f"{word}6"}

        def word_for(match):
            address = ip_address(match[0])
            return words.get(str(address), "bridge" if str(address).startswith("172.") else str(address))

        return " ".join(_ADDRESS.sub(word_for, output).split())

    def wait_until_ready(self):
        """Wait until the server's name has its current addresses, and it answers at each of them."""
        addresses = {self.server.ipv4, self.server.ipv6} - {""}

        def has_addresses():
            return set(self.run("musl-lookup $SERVER").split()) == addresses

        def answers():
            return all(self.run(f"DEADLINE_S=2 probe download {address} 81") == "complete" for address in addresses)

        wait_until(has_addresses, what=f"the name {self.server.dns_name}", seconds=DEADLINE_S + 20)
        wait_until(answers, what=f"answers from {addresses}", seconds=DEADLINE_S + 20)


class Site:
    """Starts the containers of a network when the first row needs them."""

    def __init__(self, dockers, router, programs, *, cleanup):
        self.dockers, self.router, self.programs = dockers, router, programs
        self.hosts = [docker.machine for docker in dockers]
        self._cleanup = cleanup
        self._containers, self._scenes = {}, {}
        self._ports = count(8001)
        self.dns_options = dockers[0].machine.weavemesh("dns-args").stdout.split()

    def scene(self, network, server):
        """Return the scene with the server `near`, on the client's host, or `far`."""
        if network not in self._containers:
            self._containers[network] = None
            self._containers[network] = self._compose() if network == COMPOSE else self._run_all(network)
        assert self._containers[network], "the containers of this network failed to start in an earlier row"
        if (network, server) not in self._scenes:
            scene = Scene(self, self._containers[network]["client"], self._containers[network][server])
            scene.wait_until_ready()
            self._scenes[network, server] = scene
        return self._scenes[network, server]

    def _run_all(self, network):
        if network == DOCKER:
            self.dockers[0]("network", "create", "wm-plain")
        engines = self._install_podman() if network == PODMAN else self.dockers
        roles = {role: host for role, host in _ROLES.items() if network != DOCKER or host == 0}
        return {role: self._run(network, f"wm-{network}-{role}", engines[host]) for role, host in roles.items()}

    def _install_podman(self):
        podmans = [self._cleanup.enter_context(podman_on(host)) for host in self.hosts]
        for podman in podmans:
            import_image(podman)
            # The agent sets up Podman's network when it starts.
            podman.machine.restart_agent()
            # These hosts also run Docker, whose chain FORWARD drops what is meant for Podman's published ports.
            assert _OPEN_PORT in (SOURCE / "docs/reference/podman.md").read_text()
            for protocol in ("tcp", "udp"):
                podman.machine.run(*_OPEN_PORT.replace("tcp", protocol).split())
        # The restart must not disturb the next rows of the other networks.
        for scene in self._scenes.values():
            scene.wait_until_ready()
        return podmans

    def _run(self, network, name, engine):
        port = next(self._ports)
        published = (f"--publish={port}:80", f"--publish={port}:80/udp")
        options = {
            DOCKER: ("--network=wm-plain", *published),
            MESH: ("--network=weavemesh", *published, *self.dns_options),
            # Docker disables IPv6 in a container that has no IPv6 network.
            POD: ("--network=none", "--sysctl=net.ipv6.conf.all.disable_ipv6=0", *self.dns_options),
            PODMAN: ("--network=weavemesh", *published, f"--cgroup-parent=/{engine.machine.cgroup}"),
        }[network]
        volumes = (f"--volume={volume}" for volume in self.programs.volumes())
        engine("run", "--detach", f"--name={name}", *options, *volumes, IMAGE, *_SERVER)
        container = (PodContainer if network == POD else Container)(engine, name, dns_name=name, port=port)
        container.inspect()
        return container

    def _compose(self):
        containers = {
            role: Container(self.dockers[host], f"wm-table-{role}-1", dns_name=role, port=next(self._ports))
            for role, host in _ROLES.items()
        }
        common = {"image": IMAGE, "command": list(_SERVER), "volumes": self.programs.volumes()}
        services = {
            role: common | {"ports": [f"{container.port}:80", f"{container.port}:80/udp"]}
            for role, container in containers.items()
        }
        self.deploy("wm-table", yaml.safe_dump({"services": services}), ("client", "near"), ("far",))
        for container in containers.values():
            container.inspect()
        return containers

    def deploy(self, name, text, *placements):
        """Copy a Compose file to both hosts, start these services on each, and return both projects."""
        projects = [ComposeProject(docker, name, {"compose.yaml": text}) for docker in self.dockers]
        for project, services in zip(projects, placements, strict=True):
            project.prepare(*services)
            project("up", "--detach")
        return projects


@contextmanager
def running_site(lab, directory):
    programs = Programs(directory)
    *hosts, router = lab.lan("host1", "host2", "router")
    for address in OUTSIDE:
        router.ip("address", "add", address, "dev", "lo")
    router.nft(_IGNORE_ICMP)
    install(dict(zip(hosts, HOSTS, strict=True)))
    install_compose(*hosts)
    share_secret(*hosts)
    with ExitStack() as stack:
        stack.enter_context(running(router.start(str(directory / "probe"), "serve", *OUTSIDE)))
        dockers = []
        for host in hosts:
            host.ip("route", "add", "default", "via", ROUTER)
            if SOURCE != PROJECT:
                host.environment["PYTHONPATH"] = str(SOURCE)
            dockers.append(stack.enter_context(dockerd(host)))
            stack.callback(host.run, "sh", "-c", "docker ps -aq | xargs -r docker rm -f", timeout_s=300)
        start_mesh(*hosts)
        for docker in dockers:
            import_image(docker)
            docker.wait_for_network()
        yield Site(dockers, router, programs, cleanup=stack)
