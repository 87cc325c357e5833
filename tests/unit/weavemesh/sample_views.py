"""Two peers, and what gossip shows of them."""

from gossip import LinkId, LinkView, PeerView
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.peers.summary import Summary

OURS, THEIRS = Identity.generate(nickname="ours"), Identity.generate(nickname="theirs")
SECRET = ClusterSecret.generate()


def summary(
    *, advertised: tuple[str, ...] = (), endpoints: tuple[str, ...] = (), overlay_ipv4: str | None = "10.40.0.1"
) -> Summary:
    return Summary(
        nickname="theirs",
        version="0.1.0",
        wireguard_proof=THEIRS.wireguard_proof,
        port=6783,
        advertised=advertised,
        endpoints=endpoints,
        overlay_ipv4=overlay_ipv4,
        datapath="kernel",
        mtu=1420,
        started_at=1_700_000_000.0,
    )


def view(said: bytes | None, *, hops: int | None = 1, link_address: str | None = None) -> PeerView:
    linked = None
    if link_address is not None:
        linked = LinkView(
            link=LinkId(1),
            peer=THEIRS.name,
            address=link_address,
            outbound=False,
            established=True,
            is_suspect=False,
            rtt_s=None,
            opened_at=0.0,
            last_heard=0.0,
        )
    return PeerView(
        name=OURS.name if hops == 0 else THEIRS.name,
        summary=said,
        epoch=1,
        version=1,
        is_member=True,
        proofs=AcceptedSecrets(SECRET).proofs(THEIRS.name),
        addresses=b"",
        reachable=True,
        hops=hops,
        next_hop=None,
        linked=linked,
        last_heard=None,
        links=(),
        reports=(),
        dial_failure=None,
    )
