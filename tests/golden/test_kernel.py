"""A kernel that is given the tables of the golden files lists the same chains."""

from collections import Counter

import pytest
from msgspec.structs import replace

from tests.golden.hosts import HOSTS
from weavemesh.linux import claims
from weavemesh.linux.netlink import nfqueue
from weavemesh.linux.nftables import ruleset

pytestmark = pytest.mark.root


@pytest.fixture(params=HOSTS)
def host(request, hosts):
    return hosts[request.param]


@pytest.fixture
def machine(lab, host):
    """A machine with the host's interfaces."""
    machine = lab.machine("host")
    links = (f"link add {name} index {index} up type bridge" for index, name in host.interfaces.items() if name != "lo")
    machine.run("ip", "-batch", "-", stdin="\n".join(links))
    return machine


async def _for_this_kernel(table):
    """Some kernels have only the iptables target in place of the statement `queue`."""
    queue = await nfqueue.statement(claims.DOMAINS_QUEUE.value)

    def adapted(rule):
        return tuple(queue if part and part[0].name == "queue" else part for part in rule)

    return replace(table, chains=tuple(replace(chain, rules=(*map(adapted, chain.rules),)) for chain in table.chains))


def test_nft_lists_the_same_chains_and_numbers_of_rules(host, machine):
    async def write():
        for table in host.tables:
            await ruleset.apply(await _for_this_kernel(table))

    machine.call_async(write)
    listed, rules, place = {}, Counter(), None
    for line in machine.nft("--numeric-priority", "list ruleset").splitlines():
        words = line.split()
        if line.startswith("table "):
            table = words[1], words[2]
        elif line.startswith("\tchain "):
            listed[place := (*table, words[1])] = None
        elif line == "\t}":
            place = None
        elif place and words[0] == "type":
            listed[place] = words[1], words[3], int(words[words.index("priority") + 1].rstrip(";"))
        elif place:
            rules[place] += 1
    assert {place: (hook, rules[place]) for place, hook in listed.items()} == {
        (table.family, table.name, chain.name): (
            chain.hook and (chain.type, chain.hook, chain.priority),
            len(chain.rules),
        )
        for table in host.tables
        for chain in table.chains
    }
