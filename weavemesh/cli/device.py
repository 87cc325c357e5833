"""`weavemesh device` adds, removes or lists the laptops and phones that join through this host."""

import sys
from collections.abc import Sequence

import click
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace

from weavemesh.access.devices import requests
from weavemesh.access.devices.config_file import config_text, parse_endpoint, qr_code
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged, duration, printable
from weavemesh.base.private_file import make_output_private
from weavemesh.base.table import Column, Cut, Drop, Table
from weavemesh.base.terminal import width
from weavemesh.base.types import PrivateKey, PublicKey
from weavemesh.cli.shared.command import Group
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import label
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.config.routes import parse_network
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.mesh.directory.requests import ask_names

_COLUMNS = (
    Column("NAME", Cut(9, to=24, tail=5)),
    Column("ADDRESS"),
    Column("LABELS", Drop(2)),
    Column("INTERNET", Drop(5)),
    Column("LAST SEEN"),
    Column("FROM", Drop(3)),
    Column("LEFT OUT", Drop(4)),
    Column("ITS FILE LACKS", Cut(1), is_prose=True),
)


def _endpoint(text: str) -> str:
    try:
        return parse_endpoint(text)
    except ValueError:
        raise click.BadParameter("write a name or an address, such as vpn.example.com or 203.0.113.7:443") from None


@click.group(cls=Group)
def device() -> None:
    """Add, remove or list laptops and phones that join the mesh through this host."""


@device.command(example="device add laptop --label role=admin >mesh.conf", on="one")
@click.argument("name", help="its name in the mesh; on Kubernetes also NAMESPACE/NAME")
@click.option("--label", "labels", multiple=True, type=label, metavar="KEY=VALUE", help="a label; can be repeated")
@click.option("--endpoint", type=_endpoint, metavar="HOST[:PORT]", help="where it connects (default: this host)")
@click.option("--public-key", metavar="KEY", help="a key that the device has made itself")
@click.option("--internet", is_flag=True, help="send all its traffic through this host, also that for the internet")
@click.option("--no-dns", is_flag=True, help="leave the device's DNS settings alone")
@click.option("--no-ipv6", is_flag=True, help="for a device on which IPv6 is disabled")
@click.option("--exclude", multiple=True, metavar="NETWORK", help="leave out a routed network; can be repeated")
@click.pass_obj
def add(
    cli: Invocation,
    name: str,
    *,
    labels: Sequence[str],
    endpoint: str | None,
    public_key: str | None,
    internet: bool,
    no_dns: bool,
    no_ipv6: bool,
    exclude: Sequence[str],
) -> Result:
    """Add a device and print its WireGuard configuration.

    In a terminal, the configuration is shown as a QR code. The private key is printed once, and never stored. With
    --public-key, the output is always text.
    """
    if no_ipv6 and endpoint and endpoint.startswith("["):
        remedy = "name an IPv4 address or a DNS name with --endpoint"
        raise UserError("a device without IPv6 cannot connect to an IPv6 address", remedy=remedy, exit_status=2)
    private_key = None
    if public_key is None:
        generated = X25519PrivateKey.generate()
        private_key = PrivateKey(generated.private_bytes_raw())
        public_key = PublicKey(generated.public_key().public_bytes_raw()).text()
    pairs = dict(text.partition("=")[::2] for text in labels)
    request = requests.AddDeviceRequest(
        name=name,
        public_key=public_key.strip(),
        labels=pairs,
        endpoint=endpoint or "",
        excluded=tuple(str(parse_network(text)) for text in exclude),
        has_ipv6=not no_ipv6,
        has_internet=internet,
    )
    make_output_private()
    settings = cli.single_agent().ask(requests.ADD_DEVICE, request)
    try:
        config = config_text(replace(settings, dns=None) if no_dns else settings, private_key=private_key)
    except ValueError as error:
        raise UserError("the agent has sent invalid settings", remedy="remove the device, and report this") from error
    text, notes = config, list(map(printable, settings.notes))
    if internet and no_ipv6:
        notes.append("warning: the device's IPv6 traffic bypasses the tunnel; disable IPv6 there, or omit --no-ipv6")
    if internet and (no_dns or not settings.dns):
        notes.append("warning: the device keeps its own resolvers, so its DNS queries may bypass the tunnel or fail")
    if private_key and sys.stdout.isatty() and not cli.as_json:
        code = qr_code(config, columns=width() or 0)
        narrow = "this window is too narrow for the QR code; import the text, or remove the device and add it again"
        text = code or config
        notes.insert(0, "scan this with the WireGuard app; it is shown only once" if code else narrow)
    return Result(requests.AddedDevice(addresses=settings.addresses, config=config), [text], notes=notes)


@device.command(example="device remove phone", on="several")
@click.argument("name", help="the name of the device")
@click.pass_obj
def remove(cli: Invocation, name: str) -> Output:
    """Remove a device. Its open connections are cut off immediately."""
    request = requests.RemoveDeviceRequest(name=name)
    return cli.ask(lambda agent: sentences(agent.ask(requests.REMOVE_DEVICE, request).sentences))


@device.command("list", example="device list", on="all")
@click.pass_obj
def list_devices(cli: Invocation) -> Output:
    """List this host's devices, and when and where they were last seen."""

    def ask(agent: ApiClient) -> Result:
        devices = agent.ask(requests.LIST_DEVICES)
        rows = [
            (
                status.name,
                status.addresses[0],
                ",".join(f"{key}={value}" for key, value in status.labels.items()),
                "yes" if status.has_internet else "-",
                "-" if status.last_seen_s is None else f"{duration(status.last_seen_s)} ago",
                status.endpoint or "-",
                ",".join(status.excluded_networks) or "-",
                ", ".join(status.missing_networks),
            )
            for status in devices
        ]
        is_lacking = any(status.missing_networks for status in devices)
        hints = ["add the networks that a file lacks to its AllowedIPs"] if is_lacking else []
        empty_note = f"no device joins here; add one with `{cli.program.name} device add`"
        is_single = cli.hosts is None or len(cli.hosts) == 1
        if is_single and not (devices or cli.as_json) and (others := _hosts_with_devices(agent)):
            empty_note = (
                f"no device joins here; other hosts with devices: {others}; list them there, or with `--on all`"
            )
        return Result(devices, [Table(_COLUMNS, rows)], hints=hints, if_empty=empty_note)

    return cli.ask(ask)


def _hosts_with_devices(agent: ApiClient) -> str:
    hosts = {name.nickname or name.peer for name in ask_names(agent) if DEVICE_LABEL in name.labels}
    return printable(abridged(sorted(hosts), at_most=4))
