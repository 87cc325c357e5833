"""A wildcard for a host's own search domain captures no other names, on the host or in its containers."""

from pathlib import Path

import pytest

from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import apply
from tests.toolkit.name_server import dnsmasq
from tests.toolkit.resolved import prepared, resolved
from tests.toolkit.resolvers import CLIENTS, build_clients

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

UPSTREAM, PUBLIC, PROXY = "192.0.2.2", "192.0.2.80", {"172.20.0.80", "fd20::80"}
EXPECTED = {"example.org": {PUBLIC}, "absent.dev": set(), "www.absent.org": set(), "wiki.apps.example.com": PROXY}


def test_other_names_do_not_lead_to_the_wildcard(engine, pair, tmp_path):
    host, other = pair
    volume = build_clients(tmp_path)

    def on_host(client, name):
        return set(host.run(str(tmp_path / Path(client).name), name).stdout.split())

    with (
        dnsmasq(other, UPSTREAM, f"--host-record=example.org,{PUBLIC}", "--local=/#/"),
        prepared(host),
        resolved(host, f"DNS={UPSTREAM}", "Domains=apps.example.com"),
    ):
        host.run("ln", "-sf", "/run/systemd/resolve/stub-resolv.conf", "/etc/resolv.conf")
        with engine(host) as containers:
            host.weavemesh("up", "--init")
            containers.wait_for_network()
            apply(host, f'names: {{"*.apps.example.com": [{", ".join(map(repr, PROXY))}]}}', "--yes")
            wait_until(lambda: on_host("glibc", "wiki") == PROXY, what="the wildcard")
            found = {("host", client, name): on_host(client, name) for client in CLIENTS for name in EXPECTED}
            # getent first searches for an IPv6 address, which example.org lacks.
            found["host", "getent", "example.org"] = {host.run("getent", "hosts", "example.org").stdout.split()[0]}
            for place, options in {"usual": containers.dns, "only-server": ("--dns=169.254.1.1",)}.items():
                containers.start(place, volume, *options)
                for client in CLIENTS:
                    for name in EXPECTED:
                        found[place, client, name] = set(containers("exec", place, client, name).stdout.split())
            containers("rm", "-f", "usual", "only-server")
    assert {key: addresses for key, addresses in found.items() if addresses != EXPECTED[key[2]]} == {}
