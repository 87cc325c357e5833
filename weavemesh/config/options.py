"""Declares the agent's options once for the command line, the environment and the saved file.

Options hold the values as the user gave them. `weavemesh.config.agent_config` validates them and fills in defaults. The
cluster secret is not an option, so it is never saved with them.
"""

import os
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Annotated, Final, get_args, get_type_hints

import msgspec

from weavemesh.base.errors import UserError

DEFAULT_RUN_DIR: Final = Path("/run/weavemesh")


KEPT: Final = frozenset(
    (
        *("targets", "ipalloc_range", "ipalloc_default_subnet", "ipalloc_range6", "port", "interface", "secret_file"),
        *("proxy", "proxy_password_file", "ephemeral"),
    )
)
"""Options that `weavemesh up` stores. A host needs them to find its mesh again after a restart, and an ephemeral
host must not become permanent by accident.
"""

YES: Final = ("1", "yes", "true", "on")
NO: Final = ("0", "no", "false", "off")
"""YES and NO list the accepted values of a boolean environment variable. Case is ignored."""


class Flag(msgspec.Struct, frozen=True):
    """Describes how an option appears in the command-line help."""

    group: str
    help: str
    metavar: str | None = None
    is_common: bool = False
    """True if the option has the same value on all nodes of a cluster. `weavemesh manifest` accepts only these."""
    is_hidden: bool = False
    """True if the option is accepted, but absent from the help and the reference."""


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
    # Hosts have stored this option. `weavemesh.policy.copies` says what it still does.
    policy_from: Annotated[tuple[str, ...] | None, Flag(_NETWORK, "no longer supported", "HOST", is_hidden=True)] = None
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
