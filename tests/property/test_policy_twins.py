"""In the short form, a list of networks gives each container the verdicts that the manual promises in both families."""

import re
from ipaddress import ip_address, ip_network

from hypothesis import given
from hypothesis import strategies as st

from tests.toolkit.nft_evaluator import Packet, verdict
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.family_gaps import family_gaps
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies
from weavemesh.policy.twins import with_twins

MESH = ip_network("10.32.0.0/12"), ip_network("fd32::a20:0/108")
JOB = Entry(ip_address("10.32.9.9"), "job", "container")
CONTAINERS = [
    (ip_address(text), ip_address(f"fd32::{text}")) for text in ("10.32.0.6", "10.32.0.7", "10.32.1.1", "10.47.255.255")
]
OUTSIDE = [*map(ip_address, ("10.48.0.0", "192.168.0.1", "fd32::10.48.0.0", "fd99::1", "2001:db8::1"))]
ADDRESSES = [*(address for pair in CONTAINERS for address in pair), *OUTSIDE]
EVERYTHING = [ip_network("0.0.0.0/0"), ip_network("::/0")]
_LENGTHS = {4: (0, 8, 12, 16, 31, 32), 6: (0, 8, 96, 108, 112, 127, 128)}
NETWORKS = sorted(
    {ip_network((address, length), strict=False) for address in ADDRESSES for length in _LENGTHS[address.version]},
    key=str,
)


def cuts(exception, block):
    return exception.version == block.version and exception != block and exception.subnet_of(block)


@st.composite
def lists(draw):
    blocks = draw(st.lists(st.sampled_from(NETWORKS), max_size=3)) + draw(st.sampled_from([[], EVERYTHING]))
    valid = [network for network in NETWORKS if any(cuts(network, block) for block in blocks)]
    return blocks, draw(st.lists(st.sampled_from(valid), max_size=3)) if valid else []


def policy_of(texts):
    (policy,) = read({"policies": {"job": {"for": "any", "out": [{"to": texts}]}}}, is_local=True)
    return policy


def texts_of(blocks, exceptions):
    return [*map(str, blocks), *(f"!{exception}" for exception in exceptions)]


def oracle(blocks, exceptions, address):
    """The manual's rules, for one address at a time."""
    written = [
        block
        for block in blocks
        if address in block and not any(address in exception and cuts(exception, block) for exception in exceptions)
    ]
    ipv4 = next((ipv4 for ipv4, ipv6 in CONTAINERS if ipv6 == address), None)
    if ipv4 is None:
        return bool(written)
    twin_lengths = [96 + max(exception.prefixlen, 12) for exception in exceptions if ipv4 in exception]
    if any(all(length <= block.prefixlen for length in twin_lengths) for block in written):
        return True
    is_excepted = any(ipv4 in exception or address in exception for exception in exceptions)
    return any(ipv4 in block for block in blocks) and not is_excepted


def allowed(policies):
    return [
        address
        for address in ADDRESSES
        if evaluate(policies, Endpoint(JOB.address, JOB, True), Endpoint(address), "tcp", 80, "egress").allowed
    ]


@given(lists())
def test_the_kernel_and_the_evaluation_agree_with_the_oracle(drawn):
    policies = with_twins(Policies((policy_of(texts_of(*drawn)),)), MESH)
    rules = PolicyRules(is_enforced=True)
    rules.set_mesh(MESH)
    rules.set_policies(policies)
    rules.set_own({JOB.address: JOB})
    table, sources = rules.table(), {4: str(JOB.address), 6: f"fd32::{JOB.address}"}
    packets = {address: Packet("wmv1", sources[address.version], "wm0", str(address)) for address in ADDRESSES}
    expected = [address for address in ADDRESSES if oracle(*drawn, address)]
    assert allowed(policies) == expected
    assert [address for address, packet in packets.items() if verdict(packet, table) == "accept"] == expected


@given(lists())
def test_an_unknown_prefix_opens_nothing(drawn):
    policies = Policies((policy_of(texts_of(*drawn)),))
    assert set(allowed(with_twins(policies, MESH[:1]))) <= set(allowed(with_twins(policies, MESH)))


@given(lists())
def test_following_the_warnings_ends_them_and_leaves_each_excepted_container_one_verdict(drawn):
    texts = texts_of(*drawn)
    for _ in range(10):
        if not (gaps := [*family_gaps(policy_of(texts), MESH)]):
            break
        texts += re.findall(r'"(.+?)"', gaps[0].remedy)
    assert not gaps
    reached = allowed(with_twins(Policies((policy_of(texts),)), MESH))
    for ipv4, ipv6 in CONTAINERS:
        if any(ipv4 in exception or ipv6 in exception for exception in drawn[1]):
            assert (ipv4 in reached) == (ipv6 in reached)
