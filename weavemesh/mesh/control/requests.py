"""API requests for the agent's targets, cluster secrets and WireGuard key."""

from msgspec import Struct

from weavemesh.base.request import Changed, Nothing, Request


class SecretSource(Struct, frozen=True, kw_only=True):
    """Where the agent reads its cluster secret from. `weavemesh secret rotate` needs this to change the secret."""

    file: str | None
    """Path of the secret file, or None if the secret is in an environment variable."""


class ConnectRequest(Struct, frozen=True, kw_only=True):
    """Request to add targets to dial. With `replace`, they replace all current targets."""

    targets: tuple[str, ...] = ()
    replace: bool = False


class ForgetRequest(Struct, frozen=True, kw_only=True):
    """Request to stop dialling the given targets. Existing links stay open."""

    targets: tuple[str, ...]
    hosts: tuple[str, ...] = ()
    """Names or IDs of hosts whose targets to forget. A name that is itself a target means only that target."""
    removed: str | None = None
    """If not None, also forget the addresses of removed hosts, and of unreachable hosts with this name or ID."""


class RotateKeyRequest(Struct, frozen=True, kw_only=True):
    """Request to rotate the WireGuard key."""

    force: bool = False
    """True to rotate the WireGuard key even though hosts whose agent is stopped will lose their tunnel to this host."""


CONNECT = Request("POST", "/v1/connect", ConnectRequest, Changed)
FORGET = Request("POST", "/v1/forget", ForgetRequest, Changed)
RELOAD_SECRETS = Request("POST", "/v1/secrets", Nothing, Changed)
# The timeout is long because the agent first pings the unreachable hosts, at 100 hosts per second, to find tunnels that
# a new WireGuard key would break. It then waits up to 10 s for the key to be replaced.
ROTATE_KEY = Request("POST", "/v1/rotate-key", RotateKeyRequest, Changed, timeout_s=25.0)
SECRET_SOURCE = Request("GET", "/v1/secrets/source", Nothing, SecretSource)
