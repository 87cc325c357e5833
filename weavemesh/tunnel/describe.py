"""Describes actions on the tunnel as text, for the log and for failures in `weavemesh status`."""

from typing import assert_never

from weavemesh.linux.wireguard.device import SetPeer
from weavemesh.tunnel.diff import (
    Action,
    AddAddress,
    AddRoute,
    BringUp,
    ConfigureDevice,
    CreateDevice,
    DiscardAllowedIps,
    RemoveAddress,
    RemovePeer,
    RemoveRoute,
    ReplaceRoute,
    SetMtu,
)
from weavemesh.tunnel.interface import ApplyReport


def describe(action: Action) -> str:
    """What an action does, as the subject of a sentence."""
    match action:
        case SetPeer(public_key=key):
            return f"setting up the tunnel to {key.text()}"
        case DiscardAllowedIps(allowed_ips=networks):
            return f"removing {len(networks)} allowed IPs"
        case RemovePeer(public_key=key):
            return f"removing the tunnel to {key.text()}"
        case AddRoute(route=route):
            return f"adding the route to {route.destination}"
        case ReplaceRoute(route=route):
            return f"changing the route to {route.destination}"
        case RemoveRoute(route=route):
            return f"removing the route to {route.destination}"
        case _:
            return _describe_device_change(action)


def _describe_device_change(
    action: CreateDevice | ConfigureDevice | SetMtu | BringUp | AddAddress | RemoveAddress,
) -> str:
    match action:
        case CreateDevice(interface=interface):
            return f"creating the tunnel device {interface}"
        case ConfigureDevice(listen_port=None):
            return "setting the tunnel device's key"
        case ConfigureDevice(listen_port=port):
            return f"setting the tunnel device's UDP port to {port}"
        case SetMtu(mtu=mtu):
            return f"setting the tunnel device's MTU to {mtu}"
        case BringUp():
            return "bringing the tunnel device up"
        case AddAddress(address=address):
            return f"adding the address {address} to the tunnel device"
        case RemoveAddress(address=address):
            return f"removing the address {address} from the tunnel device"
        case _:
            assert_never(action)


def changed_by_others(report: ApplyReport, interface: str) -> dict[str, str]:
    """What another program had changed, if these actions were necessary without a new plan. Only the worst change.

    Each thing comes with the subject of its problem.
    """
    for kind, thing in (
        (CreateDevice, "the tunnel device (deleted)"),
        (BringUp, "the tunnel device (brought down)"),
        (ConfigureDevice | SetMtu, "the settings of the tunnel device"),
        (AddAddress, "the addresses of the tunnel device"),
    ):
        if any(isinstance(action, kind) for action in report.actions):
            return {thing: interface}
    if any(isinstance(action, AddRoute | ReplaceRoute) for action in report.actions):
        return {"the routes of the mesh": "routes"}
    return {change.name: change.name for change in report.settings}
