"""The addresses of tunnels that a host depends on."""

import pytest

from weavemesh.base.types import Endpoint, PublicKey
from weavemesh.linux.wireguard.device import ObservedPeer
from weavemesh.mesh.dependencies import tunnel_addresses
from weavemesh.mesh.tunnel.diff import HANDSHAKE_LIVE_S

ENDPOINT = Endpoint.parse("192.0.2.1:6783")
NOW = 1_000_000.0


@pytest.mark.parametrize(
    ("last_handshake", "chosen", "addresses"),
    [
        (NOW - 1, {None}, [ENDPOINT.address]),
        (NOW - HANDSHAKE_LIVE_S, {ENDPOINT}, [ENDPOINT.address]),
        (NOW - HANDSHAKE_LIVE_S, {None}, []),
        (None, {None}, []),
    ],
    ids=["live session", "idle tunnel with an expired session", "lost peer", "announced only"],
)
def test_only_the_address_of_a_working_tunnel_counts(last_handshake, chosen, addresses):
    peer = ObservedPeer(PublicKey(bytes(32)), None, ENDPOINT, (), last_handshake, 0, 0)
    assert tunnel_addresses([peer], chosen=chosen, unix_now=NOW) == addresses
