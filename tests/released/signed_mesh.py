"""A recorded mesh with an admin key, a mesh file, a Compose project, and a host whose only way out is a proxy."""

import json
import shutil
import sys
from contextlib import contextmanager

from tests.released import state
from tests.toolkit import dns_upstream
from tests.toolkit.agent import file_of, wait_until_well
from tests.toolkit.compose import ComposeProject, install_compose
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import Lab
from tests.toolkit.login import install
from tests.toolkit.mesh_file import DATABASE, apply, invite
from tests.toolkit.office import NETWORK, PRINTER, office_behind
from tests.toolkit.proxy import PORT, start_proxy

DIRECTORIES = {"etc": "/etc/weavemesh", "state": state.STATE, "admin": "/var/lib/weavemesh-admin"}
MESH_FILE = f"""{DATABASE}  backup: {{for: app=backup, in: [{{from: "host:hub"}}, {{from: "host:*", ports: tcp/22}}]}}
routes: {{{NETWORK}: [hub]}}
resolvers: {{office.lan: [{PRINTER}]}}
names: {{printer.example.com: {PRINTER}, sql.example.com: db, "*.apps.example.com": db}}
"""
COMPOSE_FILE = """\
services:
  api: {image: box, command: sleep 3600, stop_signal: SIGKILL, depends_on: [queue]}
  queue: {image: box}
"""
_USER, _PASSWORD = "anne", "protects-nothing"


def hosts(lab):
    """Return the hub and the branch host. The proxy between them forwards no packets."""
    hub, proxy, branch = map(lab.machine, ("hub", "proxy", "branch"))
    lab.wire(hub, "eth0=192.0.2.1/24", proxy, "eth0=192.0.2.2/24")
    lab.wire(branch, "eth0=203.0.113.1/24", proxy, "eth1=203.0.113.2/24")
    install({hub: "192.0.2.1", branch: "203.0.113.1"})
    office_behind(lab, hub).run(
        "sh", "-c", '"$@" >/dev/null 2>&1 &', "sh", sys.executable, dns_upstream.__file__, PRINTER
    )
    start_proxy(proxy, login=(_USER, _PASSWORD))
    return hub, branch


@contextmanager
def compose_project(host, files):
    install_compose(host)
    with dockerd(host) as docker:
        docker.wait_for_network()
        yield ComposeProject(docker, "project", files)


def view(host):
    """Return what must be the same after an upgrade."""
    commands = ("admin show", "apply --show", "policy list", "route list")
    return {line: json.loads(host.weavemesh(*line.split(), "--json").stdout) for line in commands}


def record(folder):
    (folder / "compose").mkdir(parents=True)
    with Lab() as lab:
        hub, branch = both = hosts(lab)
        hub.weavemesh("up", "--init", "--port=443")
        apply(hub, MESH_FILE, "--yes")
        hub.weavemesh("device", "add", "phone", "--internet")
        branch.write_file("/etc/weavemesh/proxy-password", _PASSWORD)
        branch.weavemesh(
            *invite(hub, "--endpoint=192.0.2.1"), f"--proxy=http://{_USER}@203.0.113.2:{PORT}", "--expect-tcp"
        )
        wait_until_well(*both)
        state.write_json(folder / "seen.json", {host.name: view(host) for host in both})
        with compose_project(hub, {"compose.yaml": COMPOSE_FILE}) as project:
            project.prepare("--project-name=shop", "api")
            for name in ("compose.yaml", "compose.override.yaml"):
                (folder / "compose" / name).write_text(project.run("cat", name).stdout)
        for host in both:
            host.weavemesh("stop")
            for name, path in DIRECTORIES.items():
                if file_of(host, path).exists():
                    shutil.copytree(file_of(host, path), folder / host.name / name, ignore=state.NOT_RECORDED)
    states = [f"{host.name}/state" for host in both]
    state.write_json(folder / "stored.json", {name: state.read(folder / name) for name in states})


def start(lab, folder):
    """Start both hosts with the recorded files, and without any option."""
    both = hosts(lab)
    for host in both:
        for recorded in (folder / host.name).iterdir():
            state.copy(recorded, file_of(host, DIRECTORIES[recorded.name]))
        host.weavemesh("up")
    wait_until_well(*both)
    return both
