"""API requests for the mesh file and the admin key. No request or response contains the private key."""

from collections.abc import Mapping

from msgspec import Struct

from weavemesh.base.request import Changed, Nothing, Request
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.policy.preview.requests import Preview


class MeshFileQuery(Struct, frozen=True, kw_only=True):
    """Request the revision of the mesh file that is active on this host."""

    gateways: tuple[str, ...] = ()
    """Names to resolve to peer IDs: those of gateways, and of the hosts in policies."""


class MeshFileState(Struct, frozen=True, kw_only=True):
    """The information that a command needs in order to sign the next revision."""

    admin_key: str | None
    """The public admin key that this host trusts. None if it does not trust any key."""
    revision_min: int
    """The lowest revision number that this host accepts from the trusted key."""
    signed: bytes
    """The active revision, encoded and signed. Empty if the host has no revision."""
    is_current: bool
    """True if the host's revision is signed with the trusted admin key, belongs to this mesh, and is not older than the
    lowest revision that the host accepts.
    """
    is_lost: bool
    """True if this host had a non-empty mesh file, but its stored copy is missing or unusable. The host then isolates
    its containers.
    """
    gateways: Mapping[str, str | None]
    """Maps each gateway name that the command asked about to a peer ID, or to None if the name matches no host or
    several hosts.
    """
    logins: tuple[str, ...] = ()
    """Client addresses of the operator's SSH sessions on this host."""


class SubmitRequest(Struct, frozen=True, kw_only=True):
    """Apply a signed revision on this host, and gossip it to all other hosts."""

    signed: bytes


class Claim(Struct, frozen=True, kw_only=True):
    """What a host says about its configuration. The status has the same, but costs a diagnosis."""

    reachable: bool
    config: ConfigSummary | None


class TrustRequest(Struct, frozen=True, kw_only=True):
    """Replace or remove the admin key that this host trusts."""

    anchor: str | None
    """The public key to trust, as `KEY` or `KEY@REVISION`. None removes the trusted key."""
    clear: bool = False
    """If true, also remove the mesh file's policies and routes from this host."""


class MissingHost(Struct, frozen=True, kw_only=True):
    """A host that has not applied the revision."""

    name: str
    """The host's ID."""
    nickname: str
    reason: str
    """Why the host lacks the revision: `unreachable`, `behind`, `no-key` or `other-key`."""


class Spread(Struct, frozen=True, kw_only=True):
    """The result of `weavemesh apply`. With `--dry-run`, the changes that it would make."""

    revision: int
    """The queried host's revision number, or 0 if it has no mesh file."""
    changes: Mapping[str, str]
    """The outcome for each item, such as `policy/NAME`: `created`, `configured`, `deleted` or `unchanged`."""
    hosts: int
    """The number of hosts that have applied this revision."""
    missing: tuple[MissingHost, ...]
    local_policies: tuple[str, ...]
    """The IDs of the hosts that also have local policies."""
    preview: Preview | None = None
    """What the change opens and closes. None if the host cannot tell."""


class Trusted(Struct, frozen=True, kw_only=True):
    """The admin key that a host trusts."""

    admin: str
    """The public key and minimum revision, in the format that `--admin` and `weavemesh admin trust` accept."""
    key_file: str | None = None
    """The private key's path after `weavemesh admin create`, or else None."""


class Shown(Struct, frozen=True, kw_only=True):
    """The mesh file that is active on a host."""

    revision: int
    """The revision number, or 0 if the host has no mesh file."""
    file: str
    """The mesh file as YAML that `weavemesh apply` accepts."""


MESH_FILE = Request("GET", "/v1/mesh-file", MeshFileQuery, MeshFileState)
SUBMIT = Request("POST", "/v1/mesh-file/apply", SubmitRequest, Changed, timeout_s=40.0)
CLAIMS = Request("GET", "/v1/mesh-file/claims", Nothing, dict[str, Claim], timeout_s=60.0)
"""Requests the claim of each host, by its ID."""
TRUST = Request("POST", "/v1/mesh-file/trust", TrustRequest, Changed, timeout_s=40.0)
