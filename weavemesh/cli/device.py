"""`weavemesh device` adds, changes, removes or lists laptops and phones."""

import sys
import time
from collections.abc import Callable, Sequence
from typing import Literal

import click
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from msgspec.structs import replace

from weavemesh.access.devices import requests
from weavemesh.access.devices.config_file import config_text, parse_endpoint, qr_code
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import duration, parse_duration, printable
from weavemesh.base.private_file import make_output_private
from weavemesh.base.request import Changed
from weavemesh.base.table import Column, Cut, Drop, Table, host_column
from weavemesh.base.terminal import Styled, width
from weavemesh.base.types import PrivateKey, PublicKey
from weavemesh.cli.shared.command import Group
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.other_hosts import change_here
from weavemesh.cli.shared.parameters import label
from weavemesh.cli.shared.result import Output, Result
from weavemesh.config.routes import parse_network

_COLUMNS = (
    Column("NAME", Cut(9, to=24, tail=5)),
    Column("ADDRESS"),
    host_column("HOST"),
    Column("LABELS", Drop(6)),
    Column("EXPIRES"),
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


def _expires(text: str) -> int | Literal["never"]:
    if text == "never":
        return "never"
    if not 0 < (seconds := parse_duration(text)) <= requests.DAYS_MAX * 86400:
        raise click.BadParameter(f"write a time of up to {requests.DAYS_MAX}d, like 10m, 12h or 30d, or `never`")
    return seconds


def _label_change(text: str) -> tuple[str, str | None]:
    key, equals, value = text.partition("=")
    if key and equals:
        label(text)
        return key, value
    if len(key) > 1 and key.endswith("-"):
        return key[:-1], None
    raise click.BadParameter("write role=guest to set a label, or role- to remove it")


@click.group(cls=Group)
def device() -> None:
    """Add, change, remove or list laptops and phones."""


@device.command(example="device add laptop --label role=admin >mesh.conf", on="one")
@click.argument("name", help="its name in the mesh; on Kubernetes also NAMESPACE/NAME")
@click.option("--label", "labels", multiple=True, type=label, metavar="KEY=VALUE", help="a label; can be repeated")
@click.option("--expires", type=_expires, metavar="TIME", help="end its access after this time, such as 30d")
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
    expires: int | Literal["never"] | None,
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
        expires_s=expires or "never",
    )
    make_output_private()
    adding = requests.ADD_DEVICE if request.expires_s == "never" else requests.ADD_EXPIRING_DEVICE
    settings = cli.single_agent().ask(adding, request)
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


@device.command("set", example="device set phone --label role=guest --expires 30d", on="several")
@click.argument("name", help="the name of the device")
@click.option(
    "--label",
    "labels",
    multiple=True,
    type=_label_change,
    metavar="KEY=VALUE",
    help="add or change a label, or remove it with KEY-; can be repeated",
)
@click.option("--expires", type=_expires, metavar="TIME", help="end its access after this time from now, or `never`")
@click.pass_obj
def set_device(
    cli: Invocation, name: str, *, labels: Sequence[tuple[str, str | None]], expires: int | Literal["never"] | None
) -> Output:
    """Change a device's labels or expiry, or renew an expired device.

    The device keeps its key, its address, its file and its other labels. The change also applies to open connections.
    """
    if not labels and expires is None:
        raise UserError("nothing to change was given", remedy="add --label or --expires", exit_status=2)
    changes: dict[str, str | None] = {}
    for key, value in labels:
        if changes.setdefault(key, value) != value:
            raise UserError(f"the label {printable(key)} is given twice", remedy="give it once", exit_status=2)
    request = requests.SetDeviceRequest(name=name, labels=changes, expires_s=expires)
    command = ["set", name]
    for key, value in changes.items():
        command += "--label", f"{key}-" if value is None else f"{key}={value}"
    if expires is not None:
        command += "--expires", _as_typed(expires)
    return _change(cli, name, lambda agent: agent.ask(requests.SET_DEVICE, request), command=command)


def _as_typed(expires: int | Literal["never"]) -> str:
    if expires == "never":
        return expires
    unit = next(unit for unit in "dhms" if expires % parse_duration(f"1{unit}") == 0)
    return f"{expires // parse_duration(f'1{unit}')}{unit}"


@device.command(example="device remove phone", on="several")
@click.argument("name", help="the name of the device")
@click.pass_obj
def remove(cli: Invocation, name: str) -> Output:
    """Remove a device. Its open connections are cut off immediately."""
    request = requests.RemoveDeviceRequest(name=name)
    return _change(cli, name, lambda agent: agent.ask(requests.REMOVE_DEVICE, request), command=("remove", name))


def _change(cli: Invocation, name: str, change: Callable[[ApiClient], Changed], *, command: Sequence[str]) -> Output:
    def holders(agent: ApiClient) -> set[str]:
        devices = agent.ask(requests.LIST_DEVICES, requests.DevicesQuery(all_hosts=True))
        return {
            status.peer for status in devices if name.lower() in (status.name, status.name.removeprefix("default/"))
        }

    return change_here(cli, change, what=f"a device {name.lower()}", holders=holders, command=("device", *command))


@device.command("list", example="device list", on="all")
@click.pass_obj
def list_devices(cli: Invocation) -> Output:
    """List the devices of all hosts.

    Only a device's own host knows when and where it was last seen. With `--on all`, each host lists its own.
    """
    # The table of several hosts gets its host column when it is printed.
    shown = [index for index, column in enumerate(_COLUMNS) if column.header != "HOST" or not cli.has_many_hosts]

    def ask(agent: ApiClient) -> Result:
        devices = agent.ask(requests.LIST_DEVICES, requests.DevicesQuery(all_hosts=not cli.has_many_hosts))
        rows = [[row[index] for index in shown] for row in map(_row, devices)]
        hints = []
        if any(status.missing_networks for status in devices):
            hints.append("add the networks that a file lacks to its AllowedIPs")
        if not all(status.is_local for status in devices) and not cli.as_json:
            hints.append("`--on all` also shows when and where the devices of other hosts were last seen")
        empty_note = f"no devices were found; add one with `{cli.program.name} device add`"
        return Result(devices, [Table([_COLUMNS[index] for index in shown], rows)], hints=hints, if_empty=empty_note)

    return cli.ask(ask)


def _row(status: requests.DeviceStatus) -> tuple[str | Styled, ...]:
    expires: str | Styled = "never" if status.expires_at is None else f"in {duration(status.expires_at - time.time())}"
    last_seen: str | Styled = "-" if status.last_seen_s is None else f"{duration(status.last_seen_s)} ago"
    if not status.is_local:
        last_seen = "?" if status.is_host_up else Styled("host is down", "bad")
    return (
        status.name,
        status.addresses[0],
        status.nickname or status.peer or "-",
        ",".join(f"{key}={value}" for key, value in status.labels.items()),
        Styled("expired", "warning") if status.is_expired else expires,
        "yes" if status.has_internet else "-",
        last_seen,
        status.endpoint or "-",
        ",".join(status.excluded_networks) or "-",
        ", ".join(status.missing_networks),
    )
