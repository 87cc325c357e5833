"""API requests for traffic mirroring. The agent applies each change before it responds."""

from msgspec import Struct

from weavemesh.base.request import Changed, Nothing, Request

Port = tuple[str, int | None]
"""A (protocol, port) pair. The port is None for protocols without ports."""


class MirrorRequest(Struct, frozen=True, kw_only=True):
    """Mirror the packets of a pod on this host to a collector, replacing any existing mirror of that pod."""

    ident: str
    """The ident of the pod's network attachment."""
    collector: str
    """The collector's address or name in the mesh."""
    port: Port | None = None
    """Restricts mirroring to this protocol and source or destination port. None mirrors all packets."""


class UnmirrorRequest(Struct, frozen=True, kw_only=True):
    """Stop mirroring the packets of a pod."""

    pod: str
    """The pod's name, as reported in `MirrorStatus.pod`."""


class MirrorStatus(Struct, frozen=True, kw_only=True):
    """A mirror that copies the packets of a pod on this host to a collector."""

    pod: str
    collector: str
    host: str
    """The peer name of the collector's host."""
    address: str | None
    """The collector's address. None while the collector is not running."""
    vni: int | None
    """The VXLAN network identifier. None while the collector is not running."""
    port: str
    """The mirrored source or destination port, such as "tcp/80". Empty for all packets."""
    directions: str
    """The mirrored directions: `both`, or `from` if the kernel can only copy packets that the pod sends."""


class MirrorList(Struct, frozen=True, kw_only=True):
    """The part of the status report that lists the pods whose traffic is being mirrored."""

    mirrors: tuple[MirrorStatus, ...] = ()


LIST = Request("GET", "/v1/status", Nothing, MirrorList)
# These request timeouts allow the agent to spend 5 s on installing the mirroring rules, and then to roll them back.
START = Request("POST", "/v1/mirrors/start", MirrorRequest, Changed, timeout_s=20.0)
STOP = Request("POST", "/v1/mirrors/stop", UnmirrorRequest, Changed, timeout_s=20.0)
