"""After any sequence of changes, the table that was updated step by step equals the one of a full compilation."""

from ipaddress import IPv4Address, IPv6Network
from random import Random

import pytest
from msgspec.structs import replace

from gossip import PeerName
from tests.toolkit.policy_cases import POD_ADDRESSES
from tests.toolkit.policy_clusters import ClusterGenerator
from tests.toolkit.policy_exchange import MESH
from tests.toolkit.policy_product import entries_of, policies_of
from tests.toolkit.simulator import each_seed
from weavemesh.linux.nftables.elements import keys_of
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.enforce import members, profiles
from weavemesh.policy.enforce.own_host import OwnHost
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.model import NO_PODS, HostPolicy, Hosts, Pods, Policy, Rule
from weavemesh.policy.selector import Selector

HERE, *OTHERS = HOSTS = [PeerName(f"host{number}") for number in range(4)]
NETWORKS = MESH, IPv6Network("fd57::a20:0/108")
STEPS = 40
LIMITS = {
    "none": [],
    "profiles": [(profiles, "BYTES_MAX", 1500)],
    "growth": [(members, "GROWTH_MAX", 5)],
    "costly pods": [(members, "USUAL_SETS_MAX", 4)],
    "set numbers": [(members, "_NUMBERS_MAX", 40)],
}
ALIKE = [Pods(Selector.parse(text), "shop") for text in ("app=web", "example.com/app=web", "app.web")]
"""Selectors whose sets get the same readable name."""


class World:
    """The inputs of the table, and the ways in which they change."""

    def __init__(self, rng):
        self.rng, self.generator = rng, ClusterGenerator(rng, POD_ADDRESSES)
        self.policies = policies_of(self.generator.cluster())
        self.pods = {host: {} for host in HOSTS}
        for host in HOSTS:
            self.pods[host][self._address(host, 0)] = Entry(self._address(host, 0), host, "host")
            for _ in range(5):
                self.change_pod(host)

    def _address(self, host, number):
        return IPv4Address("10.32.0.1") + 256 * HOSTS.index(host) + number

    def change_pod(self, host):
        """Start, replace or stop a pod, and return its address."""
        rng, address = self.rng, self._address(host, self.rng.randrange(1, 7))
        pod = replace(rng.choice([*entries_of(self.generator.cluster(policies_max=2)).values()]), address=address)
        twins = [other for pods in self.pods.values() for other in pods.values() if other.kind != "host"]
        self.pods[host][address] = rng.choice(
            [
                *(pod, pod, replace(rng.choice([pod, *twins]), address=address)),
                replace(pod, kind="container", namespace=""),
                replace(pod, **rng.choice([{"namespace": "foreign"}, {"labels": {}, "is_described": False}])),
            ]
        )
        if rng.random() < 0.15:
            del self.pods[host][address]
        return address

    def change_policies(self):
        rng, policies = self.rng, [*self.policies.policies]
        for _ in range(rng.choice([1, 1, 2])):
            position = rng.randrange(len(policies) + 1)
            removed, added = rng.choice([(0, 1), (0, 1), (1, 1), (1, 0)] if len(policies) < 8 else [(2, 0)])
            policies[position : position + removed] = [self._policy()] * added
        self.policies = replace(self.policies, policies=tuple(dict.fromkeys(policies)))

    def _policy(self):
        rng = self.rng
        name = rng.choice(["a", "b", "c.d", "c d"])
        hosts = rng.choice([Hosts(), *(Hosts(host, host) for host in HOSTS)])
        rules = (Rule(peers=(rng.choice([hosts, *ALIKE]),)),)
        special = [
            Policy(name, Pods(namespace="shop"), rules),
            Policy(name, Pods(namespace=""), None, rng.choice([(), rules, (Rule(),)])),
            HostPolicy(name, NO_PODS, rules, hosts=hosts),
        ]
        return rng.choice([*special, *policies_of(self.generator.cluster()).policies])

    def change_namespace(self):
        name, labels = self.rng.choice([*policies_of(self.generator.cluster(policies_max=2)).namespaces.items()])
        namespaces = {**self.policies.namespaces, name: labels}
        if self.rng.random() < 0.3:
            del namespaces[name]
        self.policies = replace(self.policies, namespaces=namespaces)

    def table(self, rules):
        """Bring the rules up to date as the enforcer does, and return all that their table contains."""
        is_emptied = rules.set_policies(self.policies)
        for host in HOSTS if is_emptied else rules.pop_outdated_hosts():
            rules.set_pods(host, [*self.pods[host].values()])
        rules.set_own({address: pod for address, pod in self.pods[HERE].items() if pod.kind != "host"})
        rules.set_own_host(OwnHost(id=HERE, tunnel="wm0", addresses=(self._address(HERE, 0),)))
        if (table := rules.table()) is None:
            return None
        # Only the generation of the rules and the numbers of the sets may depend on the history.
        keys = {number: sorted(keys) for number, keys in keys_of(table.groups, rules.numbers.values()).items()}
        return {
            "chains": [chain.name if chain.changes_last else chain for chain in table.chains],
            "maps": table.maps,
            "sets": [(replace(nft_set, number=0), keys[nft_set.number]) for nft_set in table.sets],
            "members": {member: keys[number] for member, number in rules.numbers.items()},
            "elements": sum(map(len, table.groups.values())),
            "counters": table.counters,
            "gated": (rules.gated, rules.gated_host),
        }


def new_rules(*, has_counters):
    rules = PolicyRules(is_enforced=True, has_counters=has_counters)
    rules.set_mesh(NETWORKS)
    return rules


@each_seed(10, quick=1)
@pytest.mark.parametrize("limit", LIMITS)
def test_updated_table_equals_a_full_compilation(monkeypatch, limit, seed):
    for setting in LIMITS[limit]:
        monkeypatch.setattr(*setting)
    rng = Random(f"{limit} {seed}")
    world, has_counters = World(rng), rng.random() < 0.5
    rules = new_rules(has_counters=has_counters)
    world.table(rules)
    for step in range(STEPS):
        for host in rng.sample(HOSTS, rng.choice([0, 0, 1, 2])):
            address = world.change_pod(host)
            rules.change_pods(host, {int(address): world.pods[host].get(address)})
        for change in rng.choices([world.change_policies, world.change_namespace], [3, 1], k=rng.choice([1, 1, 2])):
            change()
        assert world.table(rules) == world.table(new_rules(has_counters=has_counters)), f"step {step}"
