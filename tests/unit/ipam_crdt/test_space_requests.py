"""Requests for a block between peers: transfer, denial, loss."""

from ipaddress import IPv4Address, IPv4Network

from ipam_crdt import Allocate, Allocated, Claim, MessageReceived, Owner, Persist, Publish, Release, Send
from ipam_crdt.block import Block
from ipam_crdt.donor_selection import ANSWER_S
from ipam_crdt.wire import Request, encode_message
from tests.unit.ipam_crdt.peers import ANNE, BERT, CARL, FAR, UNIVERSE, Mesh, answers, refusal, tell

TINY = IPv4Network("10.0.0.0/30")


def test_peer_without_addresses_gets_a_small_part_of_the_range():
    mesh = Mesh(ANNE, BERT, universe=IPv4Network("10.32.0.0/12"))
    mesh.tell(BERT, Allocate("pod", FAR))
    assert mesh[BERT].allocations() == {"pod": IPv4Address("10.47.240.0")}
    assert mesh[ANNE].owned(BERT) == mesh[BERT].owned(BERT) == (IPv4Network("10.47.240.0/20"),)
    assert mesh[ANNE].owned(ANNE) == mesh[ANNE].usable()


def test_peer_that_asks_again_doubles_its_addresses():
    mesh, sizes = Mesh(ANNE, BERT), set()
    for number in range(100):
        mesh.tell(BERT, Allocate(f"pod{number}", FAR))
        sizes.add(sum(network.num_addresses for network in mesh[BERT].usable()))
    assert sizes == {16, 32, 64, 128}


def test_peers_can_join_while_the_first_one_is_away():
    mesh = Mesh(ANNE, BERT, universe=IPv4Network("10.32.0.0/12"))
    mesh.give_space(BERT)
    names = [Owner(f"new{number}") for number in range(15)]
    for name in names:
        mesh.start(name)
    mesh.stop(ANNE)
    assert all(mesh.give_space(name).num_addresses >= 256 for name in names)


def test_new_peer_gets_one_block_although_the_answer_is_late():
    mesh = Mesh(ANNE, BERT, CARL)
    first = mesh.give_space(CARL)
    outputs = tell(mesh[BERT], Allocate("pod", FAR), now=mesh.now)
    for second in range(1, 8):
        mesh[BERT].tick(mesh.now + second)
        outputs += mesh[BERT].outputs()
    requests = [output for output in outputs if isinstance(output, Send)]
    assert [request.destination for request in requests] == [ANNE] * 3
    mesh.now += 7
    mesh.tell(ANNE, *(MessageReceived(BERT, request.payload) for request in requests))
    assert [network.prefixlen for network in mesh[BERT].usable()] == [first.prefixlen]


def test_transfer_is_persisted_before_it_is_published():
    mesh = Mesh(ANNE, BERT)
    ring_id = mesh[ANNE].ring_id
    assert ring_id is not None
    request = encode_message(Request(ring_id, None, *Block.of(UNIVERSE), 0))
    outputs = tell(mesh[ANNE], MessageReceived(BERT, request), now=mesh.now)
    assert [type(output) for output in outputs][:2] == [Persist, Publish]


def test_new_peer_with_short_attempts_backs_off_and_then_asks_another_peer():
    mesh = Mesh(ANNE, BERT, CARL)
    mesh.give_space(CARL)
    outputs = []
    for second in range(15):
        now = mesh.now + second
        outputs += tell(mesh[BERT], Allocate("host", now + 0.5), now=now)
        mesh[BERT].tick(now + 0.6)
    assert [output.destination for output in outputs if isinstance(output, Send)] == [ANNE, ANNE, ANNE, CARL]


def test_lost_request_is_repeated():
    mesh = Mesh(ANNE, BERT)
    (request,) = [output for output in tell(mesh[BERT], Allocate("pod", FAR), now=mesh.now) if isinstance(output, Send)]
    assert request.destination == ANNE  # and it is lost
    mesh.wait(ANSWER_S + 0.1)
    assert "pod" in mesh[BERT].allocations()


def test_claim_of_a_free_address_elsewhere_transfers_only_this_address():
    mesh = Mesh(ANNE, BERT)
    mesh.tell(BERT, Claim("pod", IPv4Address("10.0.0.77"), FAR))
    assert mesh[BERT].allocations() == {"pod": IPv4Address("10.0.0.77")}
    assert mesh[ANNE].owned(BERT) == (IPv4Network("10.0.0.77/32"),)


def test_claim_of_an_address_in_use_elsewhere_is_refused():
    mesh = Mesh(ANNE, BERT)
    mesh.tell(ANNE, Claim("pod", IPv4Address("10.0.0.77"), FAR))
    mesh.tell(BERT, Claim("other", IPv4Address("10.0.0.77"), mesh.now + 5.0))
    assert mesh[BERT].allocations() == {} and mesh[BERT].status().pending == ()


def test_request_is_refused_if_no_peer_has_a_free_address():
    mesh = Mesh(ANNE, BERT, universe=TINY)
    mesh.tell(ANNE, Allocate("a", FAR), Allocate("b", FAR))
    mesh.tell(BERT, Allocate("pod", mesh.now + 20.0))
    assert "anne (has no free address)" in refusal(mesh.wait(21.0))


def test_address_released_elsewhere_reaches_a_waiting_pod():
    mesh = Mesh(ANNE, BERT, universe=TINY)
    mesh.tell(ANNE, Allocate("a", FAR), Allocate("b", FAR))
    mesh.tell(BERT, Allocate("pod", FAR))
    mesh.tell(ANNE, Release("a"))
    mesh.wait(10.0)
    assert mesh[BERT].allocations() == {"pod": IPv4Address("10.0.0.1")}


def test_release_refuses_the_pending_request():
    mesh = Mesh(ANNE, BERT)
    mesh.stop(ANNE)
    mesh.tell(BERT, Allocate("pod", FAR))
    assert "anne (unreachable)" in mesh[BERT].status().pending[0].reason.sentence
    assert "released while the request waited" in refusal(mesh.tell(BERT, Release("pod")))
    assert mesh.tell(BERT, Release("pod"), Release("unknown")) == []


def test_every_address_can_be_given_once():
    universe = IPv4Network("10.0.0.0/26")
    names = ANNE, BERT, CARL, Owner("eve")
    mesh = Mesh(*names, universe=universe)
    for number in range(62):
        mesh.tell(names[number % 4], Allocate(f"pod{number}", FAR))
        mesh.wait(5.0)
    given = [address for name in names for address in mesh[name].allocations().values()]
    assert sorted(given) == list(universe.hosts())


def test_transferred_block_is_within_the_requested_subnet():
    mesh = Mesh(ANNE, BERT)
    ring_id, subnet = mesh[ANNE].ring_id, IPv4Network("10.0.0.64/26")
    assert ring_id is not None
    mesh.tell(ANNE, MessageReceived(BERT, encode_message(Request(ring_id, None, *Block.of(subnet), 0))))
    (given,) = mesh[ANNE].owned(BERT)
    assert given.subnet_of(subnet)
    assert [type(answer) for answer in answers(mesh.tell(ANNE, Allocate("pod", FAR)))] == [Allocated]
