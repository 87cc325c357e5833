"""Builds the mesh with its policies, and runs programs in containers that use its DNS server."""

import sys
from functools import cache

from tests.toolkit.lab import PROJECT
from tests.toolkit.mesh_file import apply, found_mesh

RESOLVER = "192.0.2.4"
POLICIES = """
policies:
  wm-etcd: {for: app=etcd, in: [{from: app=etcd, ports: tcp/2380}, {from: app=client, ports: tcp/2379}]}
  wm-db: {for: app=db, in: [{from: app=client, ports: tcp/5432}]}
  wm-web: {for: app=web, in: [{from: app=client, ports: tcp/80}]}
"""
_KEYWORDS = {"--dns": "nameserver", "--dns-search": "search", "--dns-option": "options"}


def start_hosts(lab):
    """Return three hosts that form a mesh. A fourth machine is their upstream resolver."""
    *hosts, resolver = lab.lan("wm-host1", "wm-host2", "wm-host3", "wm-resolver")
    resolver.start(sys.executable, str(PROJECT / "tests/toolkit/dns_upstream.py"), RESOLVER)
    for host in hosts:
        # The file may be a link to a directory that the machine shares with the real host.
        host.run("rm", "-f", "/etc/resolv.conf")
        host.write_file("/etc/resolv.conf", f"nameserver {RESOLVER}\n", mode=0o644)
    found_mesh(*hosts)
    apply(hosts[0], POLICIES, "--yes")
    return hosts


def add_container(host, name, *, app):
    host.write_file(f"/etc/netns/{name}/resolv.conf", _resolv_conf(host), mode=0o644)
    return host.add_container(name, {"app": app})[0]


def remove_container(container):
    container.machine.weavemesh("detach", container.name)
    container.machine.ip("netns", "delete", container.name)


def inside(container, *command):
    """Return the command line with which a host runs a program in a container, with the container's resolv.conf."""
    return ["ip", "netns", "exec", container.name, "env", "-i", "PATH=/usr/local/bin:/usr/bin:/bin", *map(str, command)]


@cache
def _resolv_conf(host):
    """Return what a container runtime makes of `weavemesh dns-args`. The resolver keeps its default timeouts."""
    options = (option.split("=") for option in host.weavemesh("dns-args").stdout.split())
    return "".join(f"{_KEYWORDS[option]} {value}\n" for option, value in options)
