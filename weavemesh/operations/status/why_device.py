"""Explains for `weavemesh why` whether a laptop or phone is connected, and what its file keeps out of the tunnel."""

from contextlib import suppress
from ipaddress import ip_network
from typing import Final

from weavemesh.access.devices.requests import LIST_DEVICES, PORT, DevicesQuery, DeviceStatus
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import duration, printable
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.mesh.directory.names import relative
from weavemesh.mesh.directory.requests import ask_names, names_called
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.report import StatusReport

SESSION_S: Final = 180
"""WireGuard rejects a session this long after its handshake. A connected device renews it earlier."""


def device_notes(agent: ApiClient, client: str, server: IPAddress | None) -> list[str]:
    """Return sentences about the ends that are devices of this agent. `server` is None for a domain."""
    notes = []
    # The agent may be that of another host, and an explanation must not fail because that host does not answer.
    with suppress(UserError):
        for device in agent.ask(LIST_DEVICES):
            notes += [_state(device)] if {client, str(server)} & {*device.addresses} else []
            notes += _left_out(device, server) if server and client in device.addresses else []
    return [*map(printable, notes)]


def needs_hairpin(agent: ApiClient, report: StatusReport, client: str, server: IPAddress) -> list[str]:
    """Return a warning if a device with `--internet` connects to the public address of the NAT in front of its host.

    The host's own rules take that address for any other on the internet, so their verdict alone would mislead. The
    host knows the address only if a peer outside the NAT has reported it.
    """
    endpoints = (sighting.endpoint for sighting in report.router.seen_as)
    if server not in (Endpoint.parse(endpoint).address for endpoint in endpoints):
        return []
    for device in agent.ask(LIST_DEVICES):
        if device.has_internet and client in (device.name, *device.addresses):
            warning = (
                f"{server} is the public address of this host's NAT, so {device.name} reaches it only if that NAT "
                "supports hairpinning; if not, point the site's name to its container under `names` in the mesh file"
            )
            return [printable(warning)]
    return []


def expired_ends(agent: ApiClient, report: StatusReport, *ends: str | None) -> list[str]:
    """Return a sentence for each end that is an expired device of any host, and names nothing else in the mesh."""
    sentences: list[str] = []
    domain = domain_of(report)
    devices = agent.ask(LIST_DEVICES, DevicesQuery(all_hosts=True, only_expired=True))
    for end in filter(None, ends):
        meant = [device for device in devices if device.is_expired and _is_called(device, relative(end, domain))]
        # A host whose agent is stopped still has the entries of its expired devices.
        named = names_called(ask_names(agent, end), end, domain=domain) if meant else ()
        if {name.addresses[0] for name in named} <= {device.addresses[0] for device in meant}:
            sentences += (
                f"the device {device.name} has expired, so its packets are dropped; to renew it, run "
                f"`weavemesh device set {device.name} --expires 30d` on {device.nickname or device.peer}"
                for device in meant
            )
    return [*map(printable, sentences)]


def _is_called(device: DeviceStatus, text: str) -> bool:
    namespace, _, name = device.name.rpartition("/")
    return text in (device.name, name, f"{name}.{namespace or device.nickname.lower()}", *device.addresses)


def is_device(agent: ApiClient, text: str) -> bool:
    """Return whether a device of this agent has this name or address."""
    return any(text in (device.name, *device.addresses) for device in agent.ask(LIST_DEVICES))


def _state(device: DeviceStatus) -> str:
    lost = f"so packets do not arrive; activate its tunnel, and check that it reaches UDP port {PORT} of its host"
    if device.last_seen_s is None:
        return f"{device.name} has not connected since it was added or its host came up, {lost}"
    seen = f"the last handshake of {device.name} was {duration(device.last_seen_s)} ago"
    return f"{seen}, from {device.endpoint}" if device.last_seen_s <= SESSION_S else f"{seen} and has expired, {lost}"


def _left_out(device: DeviceStatus, server: IPAddress) -> list[str]:
    """Return a warning if the device's file did not route `server`. The user may have edited the file since."""
    if server.version == 6 and len(device.addresses) == 1:
        return [f"{device.name} has no IPv6 address in the mesh, so its IPv6 traffic bypasses the tunnel"]
    return [
        f"the printed file of {device.name} lacks {network}, so the device uses the tunnel for it only if you have "
        "added it to AllowedIPs"
        for network in (*device.missing_networks, *device.excluded_networks)
        if server in ip_network(network)
    ]
