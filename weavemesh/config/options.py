"""Declares the agent's options once for the command line, the environment and the saved file.

Options hold the values as the user gave them. `weavemesh.config.agent_config` validates them and fills in defaults. The
cluster secret is not an option, so it is never saved with them.
"""

import os
import threading
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Annotated, Final, get_args, get_type_hints

import msgspec

from weavemesh.base import state_files, user_text
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import (
    SealBroken,
    SealTooNew,
    read_with,
    refuse_flipped_bit,
    remove_file,
    write_file,
)

DEFAULT_RUN_DIR: Final = Path("/run/weavemesh")


KEPT: Final = frozenset(
    (
        *("targets", "ipalloc_range", "ipalloc_default_subnet", "ipalloc_range6", "port", "interface", "secret_file"),
        *("proxy", "proxy_password_file", "ephemeral"),
    )
)
"""Options that carry over to the agent's next run. A host needs them to find its mesh again after a restart, and an
ephemeral host must not become permanent by accident.
"""

YES: Final = ("1", "yes", "true", "on")
NO: Final = ("0", "no", "false", "off")
"""YES and NO list the accepted values of a boolean environment variable. Case is ignored."""

_FORMAT = 1

_SAVE_LOCK: Final = threading.Lock()
"""Serializes updates to the saved options. One thread may mark the startup as successful while another saves the list
of hosts to connect to.
"""


class Flag(msgspec.Struct, frozen=True):
    """Describes how an option appears in the command-line help."""

    group: str
    help: str
    metavar: str | None = None
    is_common: bool = False
    """True if the option has the same value on all nodes of a cluster. `weavemesh manifest` accepts only these."""


_NETWORK, _NEW_MESH, _TUNNELS, _REST = "network", "new mesh", "tunnels", "secret, log and metrics"


class Options(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The agent's options as the user wrote them, before validation. None means that an option was not given.

    A field is a str if the option takes a value, a tuple if it can be repeated, and a bool if it is a flag.
    """

    targets: tuple[str, ...] | None = None
    ipalloc_range: Annotated[
        str | None,
        Flag(
            _NETWORK, "address range of the mesh, the same on all hosts (default: 10.32.0.0/12)", "CIDR", is_common=True
        ),
    ] = None
    ipalloc_default_subnet: Annotated[
        str | None,
        Flag(_NETWORK, "part of this range from which pods get their addresses (default: all)", "CIDR", is_common=True),
    ] = None
    ipalloc_range6: Annotated[
        str | None,
        Flag(
            _NETWORK, "IPv6 range of pods, the same on all hosts (default: chosen by the mesh)", "CIDR", is_common=True
        ),
    ] = None
    port: Annotated[
        str | None,
        Flag(_NETWORK, "TCP port of control links and UDP port of WireGuard (default: 6783)", is_common=True),
    ] = None
    advertise: Annotated[
        tuple[str, ...] | None,
        Flag(_NETWORK, "address at which others reach this host, for example behind a NAT", "ADDRESS[:PORT]"),
    ] = None
    proxy: Annotated[
        str | None,
        Flag(
            _NETWORK,
            "connect to other hosts through this HTTP proxy: http://[USER@]HOST:PORT, or none",
            "URL",
            is_common=True,
        ),
    ] = None
    proxy_password_file: Annotated[
        str | None,
        Flag(_NETWORK, "file with the password of that user (default: /etc/weavemesh/proxy-password)", "FILE"),
    ] = None
    expect_tcp: Annotated[
        bool | None, Flag(_NETWORK, "UDP is blocked here: do not report tunnels over TCP as a problem", is_common=True)
    ] = None
    no_relay: Annotated[bool | None, Flag(_NETWORK, "do not relay packets between other hosts", is_common=True)] = None
    no_discovery: Annotated[bool | None, Flag(_NETWORK, "connect only to the given hosts")] = None
    dns_domain: Annotated[
        str | None,
        Flag(
            _NETWORK, "domain of the names of hosts and containers (default: mesh.internal)", "DOMAIN", is_common=True
        ),
    ] = None
    no_dns: Annotated[bool | None, Flag(_NETWORK, "do not answer DNS queries on this host", is_common=True)] = None
    no_masquerade: Annotated[
        bool | None,
        Flag(
            _NETWORK,
            "do not change the source address of packets from pods to the outside",
            is_common=True,
        ),
    ] = None
    node_network: Annotated[
        tuple[str, ...] | None,
        Flag(
            _NETWORK,
            "on Kubernetes, the private network of a cloud, whose nodes the others reach through the mesh",
            "CIDR",
            is_common=True,
        ),
    ] = None
    no_kubelet_forwarding: Annotated[
        bool | None,
        Flag(_NETWORK, "on Kubernetes, do not reach kubelets in other networks through the mesh", is_common=True),
    ] = None
    cluster_name: Annotated[
        str | None,
        Flag(_NETWORK, "on Kubernetes, the name of this cluster among those of the mesh", "NAME", is_common=True),
    ] = None
    policy: Annotated[
        str | None,
        Flag(
            _NETWORK,
            "enforce (default) network policies, or only observe and log what they would deny",
            "MODE",
            is_common=True,
        ),
    ] = None
    policy_from: Annotated[
        tuple[str, ...] | None,
        Flag(_NETWORK, "also enforce the network policies that were applied on this other host", "HOST"),
    ] = None
    route: Annotated[
        tuple[str, ...] | None,
        Flag(_NETWORK, "reach this network through these gateways", "CIDR=HOST,...", is_common=True),
    ] = None
    nickname: Annotated[str | None, Flag(_NETWORK, "name of this host in the mesh (default: its host name)")] = None
    lease: Annotated[
        str | None,
        Flag(
            _NETWORK,
            "how long this host may be silent before others reclaim its addresses, if it was removed "
            "(default: 1d, with --ephemeral or on Kubernetes 30m)",
            "TIME",
            is_common=True,
        ),
    ] = None
    ephemeral: Annotated[
        bool | None, Flag(_NETWORK, "remove this host from the mesh once it has been silent for its lease")
    ] = None
    initial_peers: Annotated[
        str | None,
        Flag(
            _NEW_MESH,
            "number of hosts that create the mesh together (default: this host and the given ones)",
            "N",
        ),
    ] = None
    observer: Annotated[bool | None, Flag(_NEW_MESH, "never create a mesh, only join one")] = None
    datapath: Annotated[
        str | None,
        Flag(_TUNNELS, "auto (default), kernel, userspace (wireguard-go), or held (another process runs wireguard-go)"),
    ] = None
    interface: Annotated[
        str | None, Flag(_TUNNELS, "name of the WireGuard device, which begins with wm (default: wm0)")
    ] = None
    mtu: Annotated[
        str | None,
        Flag(
            _TUNNELS,
            "largest packet in a tunnel, in bytes (default: auto, which measures each path)",
            is_common=True,
        ),
    ] = None
    rotate_key_every: Annotated[
        str | None,
        Flag(
            _TUNNELS,
            "how often to replace the WireGuard key, such as 12h or 30d (default: never)",
            "TIME",
            is_common=True,
        ),
    ] = None
    secret_file: Annotated[
        str | None, Flag(_REST, "file with the cluster secret (default: /etc/weavemesh/secret)", "FILE")
    ] = None
    admin: Annotated[
        str | None,
        Flag(
            _REST,
            "trust this public admin key from now on, as `weavemesh admin show` prints it",
            "KEY[@REVISION]",
            is_common=True,
        ),
    ] = None
    force_weak_secret: Annotated[bool | None, Flag(_REST, "accept a weak secret, such as a password")] = None
    log_level: Annotated[str | None, Flag(_REST, "debug, info (default), warning or error", is_common=True)] = None
    metrics_addr: Annotated[
        str | None,
        Flag(
            _REST,
            "serve Prometheus metrics, for example at 0.0.0.0:6782 (default: none)",
            "ADDRESS:PORT",
            is_common=True,
        ),
    ] = None

    def given(self) -> dict[str, str | bool | tuple[str, ...]]:
        """Return a mapping from name to value of the options that are set."""
        values = ((name, getattr(self, name)) for name in self.__struct_fields__)
        return {name: value for name, value in values if value is not None}

    def only(self, names: Container[str]) -> "Options":
        """Return a copy in which only the named options are set."""
        return msgspec.convert({name: value for name, value in self.given().items() if name in names}, Options)

    def without(self, names: Iterable[str]) -> "Options":
        """Return a copy in which the named options are not set."""
        return self.only(self.given().keys() - names)

    def with_absolute_paths(self) -> "Options":
        """Return a copy that means the same in any working directory."""
        paths = self.only(("secret_file", "proxy_password_file")).given()
        return msgspec.structs.replace(self, **{name: os.path.abspath(str(path)) for name, path in paths.items()})

    def variables(self) -> dict[str, str]:
        """Return these options as WEAVEMESH_* environment variables."""
        texts = {name: " ".join(value) if isinstance(value, tuple) else value for name, value in self.given().items()}
        return {variable(name): text if isinstance(text, str) else ("no", "yes")[text] for name, text in texts.items()}

    def arguments(self) -> list[str]:
        """Return these options as command-line arguments."""
        words: list[str] = []
        for name, value in self.given().items():
            flag = flag_of(name)
            if name == "targets":
                continue
            if isinstance(value, bool):
                words += [flag] if value else []
            else:
                words += [f"{flag}={text}" for text in ((value,) if isinstance(value, str) else value)]
        return words + list(self.targets or ())

    def set_arguments(self) -> list[str]:
        """Return these options as arguments of `weavemesh set`, which takes the hosts as an option."""
        return [*self.without(["targets"]).arguments(), *(f"--targets={target}" for target in self.targets or ())]


class OptionValue(msgspec.Struct, frozen=True):
    """An option that is set on this host."""

    name: str
    value: str
    source: str
    """`variable`, `service`, `options file`, `kept` or `invitation`. `running agent` marks a value that ends with the
    next restart.
    """


TYPES: Final = {name: get_args(hint)[0] for name, hint in get_type_hints(Options).items()}
"""Value type of each option, by name: str, bool or tuple[str, ...]."""
FLAGS: Final[Mapping[str, Flag]] = {
    name: flag
    for name, hint in get_type_hints(Options, include_extras=True).items()
    for flag in getattr(hint, "__metadata__", ())
}
"""Help metadata of each option, by name. `targets` is absent because it is a positional argument."""


def flag_of(name: str) -> str:
    """Return the command-line flag of an option, such as `--no-dns` for `no_dns`."""
    return f"--{name.replace('_', '-')}"


class _Format(msgspec.Struct, frozen=True):
    format: int = _FORMAT


class LastStart(msgspec.Struct, frozen=True, kw_only=True):
    """The options with which the agent was last started, as saved in the state directory.

    `weavemesh.config.resolution` decides which of them the next start reuses.
    """

    options: Options
    format: int = _FORMAT
    was_ready: bool = True
    before: Options | None = None
    """Options of the last agent that became ready, to fall back on if the current startup fails. None once the current
    agent is ready.
    """
    unset: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """Options that the next start must not keep. They stay in `options`, which also describes the running agent."""

    @property
    def succeeded(self) -> Options | None:
        """The options of the last agent that became ready, or None if no agent ever did."""
        return self.options if self.was_ready else self.before


def environment_options(environment: Mapping[str, str]) -> Options:
    """Return the options that are set by WEAVEMESH_* variables. An empty variable is treated as unset.

    Raises UserError if the value of a boolean option is neither yes nor no.
    """
    values: dict[str, str | bool | tuple[str, ...]] = {}
    for name in Options.__struct_fields__:
        text = environment.get(variable(name), "").strip()
        # If a Service is named weavemesh, Kubernetes sets WEAVEMESH_PORT to a URL such as tcp://10.96.0.7:6782.
        if not text or (name == "port" and text.startswith(("tcp://", "udp://", "sctp://"))):
            continue
        if TYPES[name] is str:
            values[name] = text
        elif TYPES[name] is bool:
            values[name] = _parse_bool(text, variable(name))
        else:
            values[name] = tuple(text.replace(",", " ").split())
    return msgspec.convert(values, Options)


def merge(*by_precedence: Options) -> Options:
    """Merge sets of options. Each option takes its value from the first argument that sets it."""
    merged: dict[str, object] = {}
    for options in by_precedence:
        for name, value in options.given().items():
            merged.setdefault(name, value)
    return msgspec.convert(merged, Options)


def variable(name: str) -> str:
    """Return the name of the environment variable that sets an option."""
    return f"WEAVEMESH_{name.upper()}"


def _parse_bool(text: str, where: str) -> bool:
    if text.lower() in YES:
        return True
    if text.lower() in NO:
        return False
    raise UserError(f"{where}={text!r} is neither yes nor no", remedy="set it to yes or no, or unset it", exit_status=2)


def saved_options(state_dir: Path) -> Options | None:
    """Return the options of the agent's last run, or None if it never ran. Raises UserError if the file is damaged."""
    last = last_start(state_dir)
    return None if last is None else last.options


def last_start(state_dir: Path, *, repair: bool = False) -> LastStart | None:
    """Return the saved options and outcome of the last startup, or None if the agent has never been started.

    With `repair`, a damaged file is replaced by its backup copy. Raises UserError if the file is damaged and has no
    usable copy.
    """
    path = state_files.LAST_OPTIONS.path(state_dir)

    def decode(content: bytes) -> LastStart:
        refuse_flipped_bit(state_dir, state_files.LAST_OPTIONS, content)
        try:
            text = user_text.decode(content, what="it")
            if (number := msgspec.json.decode(text, type=_Format).format) > _FORMAT:
                raise SealTooNew(f"format {number}")
            return msgspec.json.decode(text, type=LastStart)
        except (msgspec.DecodeError, UserError) as error:
            raise SealBroken(error.sentence if isinstance(error, UserError) else error) from error

    try:
        return read_with(state_dir, state_files.LAST_OPTIONS, decode, repair=repair)
    except SealBroken as error:
        raise UserError(
            f"the options of the last start in {path} cannot be read: {error}",
            remedy=f"give all options again with `weavemesh up --no-resume …`, or remove {path}",
        ) from error


def save_options(state_dir: Path, options: Options | None) -> None:
    """Save the options of a successful startup, or delete the file if given None. Raises UserError on failure."""
    save_start(state_dir, None if options is None else LastStart(options=options))


def save_start(state_dir: Path, start: LastStart | None) -> None:
    """Save the options and outcome of a startup, or delete the file if `start` is None. Raises UserError on failure."""
    if start is None:
        remove_file(state_dir, state_files.LAST_OPTIONS)
    else:
        indented = msgspec.json.format(state_files.LAST_OPTIONS.encode(start), indent=2)
        write_file(state_dir, state_files.LAST_OPTIONS, indented + b"\n")


def confirm_start(state_dir: Path) -> None:
    """Mark the last startup as successful. Raises UserError if the saved options cannot be read or written."""
    with _SAVE_LOCK:
        if (last := last_start(state_dir)) is not None and not last.was_ready:
            save_start(state_dir, LastStart(options=last.options, unset=last.unset))


def save_after_disk_full(state_dir: Path, options: Options, *, instead_of: Options) -> None:
    """Save the options of a running agent that could not save them at startup because the disk was full.

    `instead_of` holds the options that were in the saved file at startup. If the saved targets have changed since then,
    they take precedence over the targets in `options`. Raises UserError if the file cannot be read or written.
    """
    with _SAVE_LOCK:
        last = last_start(state_dir)
        if last is not None and last.options.targets != instead_of.targets:
            options = msgspec.structs.replace(options, targets=last.options.targets)
        if last != LastStart(options=options):
            save_options(state_dir, options)


def discard_start(state_dir: Path) -> None:
    """If the agent's last startup did not complete, revert the saved options to those of the last successful startup.

    The options of a new host that was told to join others stay. Raises UserError if the saved options cannot be read or
    written.
    """
    last = last_start(state_dir)
    if last is not None and not last.was_ready and (last.before is not None or not last.options.targets):
        save_options(state_dir, last.before)


def save_targets(state_dir: Path, targets: Iterable[str]) -> None:
    """Save the list of hosts to connect to, so that changes made by `connect` and `forget` survive a restart."""
    with _SAVE_LOCK:
        last = last_start(state_dir) or LastStart(options=Options())
        options = msgspec.structs.replace(last.options, targets=tuple(targets) or None)
        unset = tuple(name for name in last.unset or () if name != "targets") or msgspec.UNSET
        save_start(state_dir, msgspec.structs.replace(last, options=options, unset=unset))
