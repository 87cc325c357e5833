"""The chain FORWARD gets the policy that it would have with Docker alone, and only once."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from weavemesh.containers.docker import forward_policy
from weavemesh.linux.netlink.rtnetlink import Link
from weavemesh.linux.original_settings import Enabled

DOCKER_RULES = ["-N DOCKER", "-A DOCKER ! -i docker0 -o docker0 -j DROP"]
DOCKER_INDEX = 5


class Host:
    """A host on which the agent has enabled IPv4 forwarding before dockerd started."""

    def __init__(self, monkeypatch):
        self.enabled = {4: Enabled(interfaces={}, forwarding=frozenset(), taken_over_by=None)}
        self.rules = {(4, "legacy"): DOCKER_RULES}
        self.policies = {}
        self.forward_rules = []
        self.dockerd = "1"
        self.options = set()
        self.links = []
        self.has_ipv6_network = False
        self.recorded = []
        fakes = {
            "original_settings": SimpleNamespace(
                enabled_forwarding=lambda _: self.enabled,
                forward_policies=lambda _: self.recorded,
                record_forward_policies=lambda _, policies: setattr(self, "recorded", policies),
                record_takeover=self._record_takeover,
                routed_links=lambda *_, **__: self.links,
            ),
            "daemon": SimpleNamespace(process_id=lambda: self.dockerd, options=lambda: self.options),
            "checks": SimpleNamespace(iptables_rules=lambda: self.rules),
            "iptables": SimpleNamespace(list_chain=self._list, update=self._update, default_variant=lambda: "nft"),
            "socket": SimpleNamespace(if_nameindex=lambda: [(DOCKER_INDEX, "docker0")]),
        }
        for name, fake in fakes.items():
            monkeypatch.setattr(forward_policy, name, fake)
        monkeypatch.setattr(
            forward_policy.bridges, "networks", lambda *_: ["fd01::/64"] if self.has_ipv6_network else []
        )

    def closed(self):
        """Update the policies, and return the tables that drop."""
        forward_policy.update(None)
        return [table for table, policy in self.policies.items() if policy == "DROP"]

    def _record_takeover(self, _run_dir, users):
        for version, user in users.items():
            self.enabled[version] = replace(self.enabled[version], taken_over_by=user)

    def _list(self, version, variant, *_):
        return [f"-P FORWARD {self.policies.get((version, variant), 'ACCEPT')}", *self.forward_rules]

    def _update(self, version, variant, _mesh, *, forward_policy):
        self.policies[version, variant] = forward_policy


@pytest.fixture
def host(monkeypatch):
    return Host(monkeypatch)


def link(name, index, kind="bridge"):
    return Link(index=index, name=name, kind=kind, mtu=1500, up=True)


@pytest.mark.parametrize(
    ("trait", "closed"),
    [
        ({}, [(4, "legacy")]),
        ({"rules": {}}, [(4, "nft")]),
        ({"dockerd": None}, []),
        ({"enabled": {}}, []),
        ({"enabled": {4: Enabled(interfaces={}, forwarding=frozenset(["eth0"]), taken_over_by=None)}}, []),
        ({"options": {"ip-forward=false"}}, []),
        ({"options": {"firewall-backend=nftables"}}, []),
        ({"options": {"iptables=false"}}, []),
        ({"options": {"ip-forward-no-drop=true"}}, []),
        ({"links": [link("virbr0", DOCKER_INDEX - 1)]}, []),
        ({"links": [link("virbr0", DOCKER_INDEX + 1)]}, [(4, "legacy")]),
        ({"links": [link("tun0", 2, "tun"), link("br-0123456789ab", 3)]}, [(4, "legacy")]),
    ],
)
def test_the_policy_drops_only_where_dockerd_would_have_set_it(host, trait, closed):
    vars(host).update(trait)
    assert host.closed() == closed


@pytest.mark.parametrize("has_network", [False, True])
@pytest.mark.parametrize("has_rules", [False, True])
def test_ipv6_is_closed_only_if_docker_uses_and_filters_it(host, has_network, has_rules):
    host.enabled[6] = host.enabled[4]
    host.has_ipv6_network = has_network
    host.rules[6, "legacy"] = DOCKER_RULES if has_rules else []
    assert ((6, "legacy") in host.closed()) == (has_network and has_rules)


def test_the_operator_can_change_the_policy_afterwards(host):
    host.closed()
    host.policies[4, "legacy"] = "ACCEPT"
    assert not host.closed()


def test_the_policy_outlasts_dockerd_and_a_later_bridge(host):
    host.closed()
    host.links = [link("virbr0", DOCKER_INDEX - 1)]
    assert host.closed()
    host.dockerd = None
    assert host.closed()


@pytest.mark.parametrize(
    ("original", "rules", "stays"), [("ACCEPT", [], False), ("DROP", [], True), ("ACCEPT", ["-A FORWARD -j ufw"], True)]
)
def test_a_wrong_policy_is_taken_back_unless_another_program_wants_it(host, original, rules, stays):
    host.policies[4, "legacy"] = original
    host.forward_rules = rules
    assert host.closed()
    host.dockerd = None
    host.rules = {}
    assert bool(host.closed()) == stays
    assert host.recorded == []
