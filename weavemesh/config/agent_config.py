"""Validates the agent's options and turns them into an AgentConfig.

`weavemesh.config.options` reads the options. The configuration holds only the path of the cluster secret;
`weavemesh.credentials.cluster_secret` reads the secret itself.
"""

import os
import re
import socket
from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Network, ip_address
from pathlib import Path
from typing import Literal, TypeVar, get_args

from msgspec import Struct
from msgspec.structs import replace

from ipam_crdt.block import Block
from ipam_crdt.ring import smallest_length
from weavemesh.base import node_remedies
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import parse_duration
from weavemesh.base.host_port import CONTROL_PORT, DEFAULT_DNS_DOMAIN, PROBE_PORT, split_address
from weavemesh.base.own_pod import with_node_note
from weavemesh.base.pasted_secrets import SECRET_PATTERN, redacted
from weavemesh.base.types import CLUSTER_NAME, Endpoint, IPNetwork
from weavemesh.config.options import Options, flag_of, merge, variable
from weavemesh.config.proxy import Proxy, parse_proxy
from weavemesh.config.routes import parse_node_networks, parse_routes
from weavemesh.credentials.admin_key import TrustAnchor
from weavemesh.credentials.cluster_secret import DEFAULT_FILE, ENVIRONMENT
from weavemesh.linux.interface_names import DEVICES_INTERFACE

Datapath = Literal["auto", "kernel", "userspace", "held"]
LogLevel = Literal["debug", "info", "warning", "error"]
PolicyMode = Literal["enforce", "observe"]

DEFAULT_INTERFACE = "wm0"
DEFAULT_PORT = CONTROL_PORT
DEFAULT_IPALLOC_RANGE = "10.32.0.0/12"
DNS_DOMAIN_CHARACTERS_MAX = 127
"""Maximum length of the mesh's domain. It leaves half of a DNS name's 253 characters for container and host names."""

TARGETS_MAX = 1000
"""Maximum number of configured hosts to connect to. Nobody needs to list more, because an agent discovers the other
hosts through gossip.
"""

ADVERTISED_USED_MAX = 10
"""Maximum number of `--advertise` addresses that other hosts try (see `weavemesh.mesh.peers.table`)."""

NICKNAME_CHARACTERS_MAX = 64
"""Maximum length of a nickname. It matches the limit for Linux host names (HOST_NAME_MAX)."""

"""Maximum number of hosts in `--policy-from`. Policies are normally managed on only one or a few hosts."""

MTU_MIN, MTU_MAX = 1280, 65455
"""Valid range of the tunnel MTU, in bytes.

IPv6 requires at least 1280 (RFC 8200, §5). A packet plus 80 bytes of WireGuard overhead must fit a 16-bit length field.
"""

INITIAL_PEERS_MAX = 256
"""Maximum value of `--initial-peers`. A few hosts are enough to create a mesh, and the others can join later."""

SUBNET_PREFIX_MAX = 30
"""Longest prefix of a pod subnet. After the network, gateway and broadcast addresses, a /30 has one address left."""

ROTATION_DAYS_MAX = 3650
LEASE_DAYS_MAX = 7
"""Maximum lease duration in days. Other peers reject a longer lease."""
DEFAULT_LEASE = "1d"
EPHEMERAL_LEASE = "30m"
"""Default lease of an ephemeral host. It outlasts a reboot of the permanent hosts, and frees addresses in an hour."""

PREFIX_MIN, PREFIX_MAX = 8, 29
"""Valid prefix lengths of the IPv4 range. No private range is larger than a /8, and a /29 is the smallest range in
which two peers can each run pods.
"""

RANGE6_PREFIX_MAX = 96
"""Longest prefix of the IPv6 range. The last 32 bits of a pod's IPv6 address hold its IPv4 address."""


class InvalidOption(UserError):
    """Raised for an option whose value is invalid."""

    def __init__(self, option: str, reason: str, *, remedy: str) -> None:
        self.option, self.reason = option, redacted(reason)
        given = "" if option == "targets" else f"{flag_of(option)} (or {variable(option)}): "
        super().__init__(given + self.reason, remedy=remedy, exit_status=2)


class Launch(Struct, frozen=True, kw_only=True):
    """How the agent of a plain host was started, from which it infers the sources of its next start."""

    is_service: bool
    arguments: Options
    """The options on the command line of the agent's process."""
    variables: Options
    """The options in the variables of the agent's process, other than those of the options file."""
    file: Options
    """The options of the options file at the start."""
    file_targets: tuple[str, ...]
    """The file's targets, unless an argument or a variable has replaced them for this start."""
    secret_variables: tuple[str, ...]
    """Names of the variables that held the cluster secret or the proxy password. Their values are not kept."""

    def __repr__(self) -> str:
        # Bug reports print the configuration, and an overridden variable was never checked for a password.
        return "by a service" if self.is_service else "by hand"


class AgentConfig(Struct, frozen=True, kw_only=True):
    """The validated configuration of an agent. It does not change while the agent runs."""

    state_dir: Path
    """Absolute path of the directory for state that must survive a reboot: identity, keys and addresses."""
    run_dir: Path
    """Absolute path of the directory for the running agent's sockets, lock and log."""
    interface: str
    """Name of the WireGuard device. It begins with "wm"."""
    targets: tuple[str, ...]
    """Hosts to connect to, each as "host:port" or "[address]:port"."""
    port: int
    """TCP port of control links and UDP port of WireGuard."""
    ipalloc_range: IPv4Network
    """IPv4 address range of the mesh. It must be the same on all peers."""
    ipalloc_default_subnet: IPv4Network
    """Subnet of `ipalloc_range` from which pods are given addresses, unless they request a specific address."""
    ipalloc_range6: IPv6Network | None
    """The /96 range of pod IPv6 addresses, which is the same on all peers. None if it is derived from the ring."""
    initial_peers: int | None
    """Number of peers that create the mesh together. None means this peer plus its targets."""
    observer: bool
    """True if this peer only joins an existing mesh and never creates one."""
    nickname: str
    """Human-readable name of this host. It need not be unique."""
    advertise: tuple[Endpoint, ...]
    """UDP endpoints of this host that other peers try before the automatically discovered ones."""
    datapath: Datapath
    mtu: int | None
    """MTU of the tunnel device in bytes, or None to derive it from the MTU of the underlying network."""
    lease_s: int
    """How long this host may be silent before other peers can reclaim its addresses. The addresses are reclaimed only
    if the host has also been removed from the mesh.
    """
    rotate_key_every_s: float | None
    """Age at which the WireGuard key is replaced, or None if the key is never rotated automatically."""
    secret_file: Path
    """Path of the file that holds the cluster secret. It is ignored if the secret is in an environment variable."""
    force_weak_secret: bool
    """True if a guessable cluster secret, such as a password, is accepted."""
    masquerade: bool
    """True if packets that pods send outside the mesh are source-NATed to the host's address."""
    discovery: bool
    """True if this peer also connects to the peers that it learns about through gossip."""
    relay: bool
    """True if this host relays encrypted packets between peers that cannot reach each other directly."""
    metrics_addr: Endpoint | None
    """Address and TCP port on which Prometheus metrics are served, or None if metrics are disabled."""
    log_level: LogLevel
    dns_domain: str | None
    """DNS domain of the names in the mesh, or None if this host does not answer DNS queries."""
    proxy: Proxy | None = None
    """HTTP proxy through which this host connects to other hosts, or None to connect directly."""
    expect_tcp: bool = False
    """True if the operator expects this host's tunnels to run over TCP. The use of TCP is then not reported as a
    problem.
    """
    is_ephemeral: bool = False
    """True if this host counts as removed once it has been silent for its lease. Such a host is also an `observer`."""
    policy: PolicyMode = "enforce"
    """Whether packets that network policies deny are dropped ("enforce") or only logged ("observe")."""
    policy_from: tuple[str, ...] = ()
    """The hosts that `--policy-from` names. See `weavemesh.policy.copies`."""
    routes: Mapping[IPNetwork, tuple[str, ...]] = {}
    """Gateway names for each network that was given with `--route`."""
    admin: TrustAnchor | None = None
    """Value of `--admin`. The key that the host actually trusts is decided in `weavemesh.access.admin.trust`."""
    node: str | None = None
    """Cluster and node of this peer, as formatted by `weavemesh.kube.decisions.node_id`. None outside Kubernetes."""
    health_addr: Endpoint | None = None
    """Address and TCP port for the kubelet's HTTP probes, or None if there are no such probes."""
    revision: str = ""
    """A hash of the version and of the options that the DaemonSet gives the agent. Empty outside Kubernetes."""
    cluster_name: str | None = None
    """Name that the operator gave to this node's Kubernetes cluster. It is ignored if `node` is None."""
    place: str | None = None
    """Region and zone of the Kubernetes node, if the cloud provider reports them."""
    node_networks: tuple[IPNetwork, ...] = ()
    """The private networks of the cluster's clouds. They do not overlap, and are ignored if `node` is None."""
    forward_kubelets: bool = True
    """True if a Kubernetes node connects to kubelets in other networks through the mesh."""
    written: Options = Options()
    """Options from arguments, variables and the options file."""
    kept: Options = Options()
    """Options that an earlier `weavemesh up` has stored."""
    is_state_dir_kept: bool = False
    """True if a non-default state directory was carried over from the previous run instead of being specified."""
    launch: Launch | None = None
    """None on Kubernetes."""

    @property
    def ranges(self) -> tuple[IPv4Network | IPv6Network, ...]:
        """The configured address ranges of the mesh. The IPv6 range is included only if it was set explicitly."""
        return (self.ipalloc_range,) if self.ipalloc_range6 is None else (self.ipalloc_range, self.ipalloc_range6)

    @property
    def options(self) -> Options:
        """All options that are in effect, whatever their source."""
        return merge(self.written, self.kept)

    def kept_arguments(self) -> list[str]:
        """Return the options that the agent reuses from its earlier starts, formatted as command-line arguments."""
        return [f"--state-dir={self.state_dir}"] * self.is_state_dir_kept + self.kept.arguments()


def check(options: Options, *, state_dir: Path, run_dir: Path, environment: Mapping[str, str]) -> AgentConfig:
    """Validate the options and return the resulting configuration. Raises InvalidOption for the first wrong one."""
    port = _number("port", options.port or str(DEFAULT_PORT), 1, 65535)
    if port == PROBE_PORT:
        raise _option_error("port", f"the agent probes its tunnels at UDP port {port}", "choose another port")
    targets = tuple(dict.fromkeys(parse_target(text, default_port=port) for text in options.targets or ()))
    if len(targets) > TARGETS_MAX:
        raise _option_error(
            "targets",
            f"{len(targets)} hosts exceed the limit of {TARGETS_MAX}",
            "name a few; the others are found automatically",
        )
    ipalloc_range = _range(options.ipalloc_range or DEFAULT_IPALLOC_RANGE)
    ipalloc_range6 = None if options.ipalloc_range6 is None else _range6(options.ipalloc_range6)
    default_lease = EPHEMERAL_LEASE if options.ephemeral else DEFAULT_LEASE
    return AgentConfig(
        state_dir=state_dir,
        run_dir=run_dir,
        interface=_interface(options.interface or DEFAULT_INTERFACE),
        targets=targets,
        port=port,
        ipalloc_range=ipalloc_range,
        ipalloc_default_subnet=_subnet(options.ipalloc_default_subnet, ipalloc_range),
        ipalloc_range6=ipalloc_range6,
        initial_peers=_initial_peers(options),
        observer=bool(options.observer or options.ephemeral),
        is_ephemeral=bool(options.ephemeral),
        nickname=_nickname(options.nickname or _default_nickname()),
        advertise=tuple(parse_advertised(text, default_port=port) for text in options.advertise or ()),
        datapath=_datapath(options.datapath or "auto"),
        mtu=None if options.mtu in (None, "auto") else _number("mtu", options.mtu, MTU_MIN, MTU_MAX),
        lease_s=_duration_s("lease", options.lease or default_lease, days_max=LEASE_DAYS_MAX),
        rotate_key_every_s=None
        if options.rotate_key_every in (None, "never")
        else _duration_s("rotate_key_every", options.rotate_key_every, days_max=ROTATION_DAYS_MAX),
        secret_file=_secret_file(options, environment),
        force_weak_secret=bool(options.force_weak_secret),
        masquerade=not options.no_masquerade,
        discovery=not options.no_discovery,
        relay=not options.no_relay,
        metrics_addr=_metrics_addr(options.metrics_addr),
        log_level=_log_level(options.log_level or "info"),
        dns_domain=None if options.no_dns else _dns_domain(options.dns_domain or DEFAULT_DNS_DOMAIN),
        proxy=_proxy(options),
        expect_tcp=bool(options.expect_tcp),
        policy=_one_of("policy", options.policy or "enforce", get_args(PolicyMode)),
        policy_from=tuple(dict.fromkeys(options.policy_from or ())),
        routes=_routes(options.route or (), ipalloc_range),
        admin=None if options.admin is None else _admin(options.admin),
        cluster_name=None if options.cluster_name is None else _cluster_name(options.cluster_name),
        node_networks=_node_networks(options.node_network or (), mesh=(ipalloc_range, ipalloc_range6)),
        forward_kubelets=not options.no_kubelet_forwarding,
        written=options,
    )


def ineffective_option_warnings(config: AgentConfig) -> list[str]:
    """Return a warning for each option that is valid but has no effect. Such options do not prevent startup."""
    sentences = []
    if config.options.dns_domain and config.dns_domain is None:
        sentences.append("--dns-domain has no effect together with --no-dns")
    if config.written.proxy_password_file and not (config.proxy and config.proxy.user):
        sentences.append("--proxy-password-file has no effect unless --proxy names a user: http://USER@HOST:PORT")
    if config.cluster_name and config.node is None:
        sentences.append("--cluster-name has no effect outside Kubernetes")
    if config.node_networks and config.node is None:
        sentences.append("--node-network has no effect outside Kubernetes")
    if unused := config.advertise[ADVERTISED_USED_MAX:]:
        sentences.append(
            f"--advertise has no effect from {unused[0].text()} on: other hosts try the first {ADVERTISED_USED_MAX}"
        )
    return sentences


def changed_options(running: Options, *, wanted: Options) -> list[str]:
    """Return the names of the options whose effective value differs between `running` and `wanted`.

    An option that is explicitly set to its default is treated as equal to an omitted one.
    """

    def effective_config(options: Options) -> AgentConfig | str:
        try:
            return replace(check(options, state_dir=Path(), run_dir=Path(), environment={}), written=Options())
        except UserError as error:
            return error.sentence

    return [
        name
        for name in Options.__struct_fields__
        if effective_config(replace(running, **{name: getattr(wanted, name)})) != effective_config(running)
    ]


_LABEL = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)")
_PASTED = {
    "wmi1": ("an invitation", "write `weavemesh up --invitation` before it"),
    "wm1": ("a cluster secret", f"write it to {DEFAULT_FILE}"),
    "wma1private": ("a private admin key", "keep it in its file, and give --admin the public key"),
}


def parse_target(text: str, *, default_port: int) -> str:
    """Normalize a host to the form "host:port", or "[address]:port" for IPv6.

    >>> parse_target("host3.example.com", default_port=6783)
    'host3.example.com:6783'
    >>> parse_target("2001:db8::1", default_port=6783)
    '[2001:db8::1]:6783'

    Raises UserError if the text is neither a host name nor the IP address of a host.
    """
    if secret := re.fullmatch(SECRET_PATTERN, text):
        what, remedy = _PASTED[secret[1].lower()]
        raise InvalidOption("targets", f"this is {what}, not a host", remedy=remedy)
    try:
        host, port = split_address(text)
    except ValueError as error:
        raise _target_error(text, str(error)) from error
    number = port or default_port
    try:
        address = ip_address(host)
    except ValueError:
        return f"{_host_name(host, text)}:{number}"
    if address.is_unspecified or address.is_multicast:
        raise _target_error(text, "is not the address of a host")
    return f"[{address}]:{number}" if address.version == 6 else f"{address}:{number}"


def _host_name(host: str, text: str) -> str:
    labels = host.removesuffix(".").split(".")
    if len(host) > 253 or not all(_LABEL.fullmatch(label) for label in labels):
        raise _target_error(text, "is neither a host name nor an IP address")
    # The last label of a host name is never numeric, which distinguishes it from an address (RFC 1123, §2.1).
    if labels[-1].isdigit():
        raise _target_error(text, "is not a valid IP address")
    return host.lower()


def _target_error(text: str, reason: str) -> UserError:
    return InvalidOption(
        "targets", f"the host {text!r} {reason}", remedy="write HOST or HOST:PORT, for example host3:6783"
    )


def parse_advertised(text: str, *, default_port: int) -> Endpoint:
    """Parse a value of `--advertise`. Raises InvalidOption unless it is an IP address that other hosts can reach."""
    try:
        endpoint = Endpoint.parse(parse_target(text, default_port=default_port))
    except InvalidOption as error:
        raise _option_error("advertise", error.reason, error.remedy) from error
    except ValueError as error:
        raise _option_error(
            "advertise",
            f"{text!r} is not an IP address",
            "write it like 198.51.100.7 or 198.51.100.7:6783",
        ) from error
    if endpoint.address.is_loopback:
        raise _option_error(
            "advertise", f"only this host can reach {text!r}", "give an address that other hosts can reach"
        )
    return endpoint


def _metrics_addr(text: str | None) -> Endpoint | None:
    if text is None or text == "none":
        return None
    try:
        return Endpoint.parse(text)
    except ValueError as error:
        raise _option_error(
            "metrics_addr",
            f"{text!r} is not an address with a port",
            "write it like 0.0.0.0:6782 or [::]:6782, or none",
        ) from error


_INTERFACE = re.compile(r"wm[A-Za-z0-9_.-]{1,13}")


def _interface(name: str) -> str:
    if not name.startswith("wm"):
        remedy = "to choose the network for the tunnels, give this host's address in it as `--advertise ADDRESS`"
        raise _option_error(
            "interface",
            f'{name!r} cannot be the name of the WireGuard device that weavemesh creates, which begins with "wm"',
            with_node_note(remedy, node_remedies.ENDPOINT),
        )
    if not _INTERFACE.fullmatch(name) or name.startswith("wmv"):
        raise _option_error(
            "interface",
            f"{name!r} cannot be the name of the device",
            'begin it with "wm", but not with "wmv", and use at most 15 letters, digits, "_", "." and "-"',
        )
    if name == DEVICES_INTERFACE:
        raise _option_error("interface", f"{name!r} is the interface for laptops and phones", "choose another name")
    if name == "wmcast":
        raise _option_error("interface", f"{name!r} is the name of the device for multicast", "choose another name")
    return name


def _range(text: str) -> IPv4Network:
    try:
        network = IPv4Network(text)
    except ValueError as error:
        raise _option_error(
            "ipalloc_range",
            f"{text!r} is not an IPv4 range",
            f"write it like {DEFAULT_IPALLOC_RANGE}, with no host bits set",
        ) from error
    if not PREFIX_MIN <= network.prefixlen <= PREFIX_MAX:
        raise _option_error(
            "ipalloc_range",
            f"the prefix of {text} is not between /{PREFIX_MIN} and /{PREFIX_MAX}",
            "choose another range",
        )
    first = network.network_address
    forbidden = first.is_loopback or first.is_link_local or first.is_multicast or first.is_reserved
    if forbidden or first in IPv4Network("0.0.0.0/8") or network.overlaps(IPv4Network("169.254.0.0/16")):
        raise _option_error("ipalloc_range", f"{text} contains reserved addresses", "choose a private range (RFC 1918)")
    return network


def _subnet(text: str | None, ipalloc_range: IPv4Network) -> IPv4Network:
    if text is None:
        return ipalloc_range
    try:
        subnet = IPv4Network(text)
    except ValueError as error:
        raise _option_error(
            "ipalloc_default_subnet",
            f"{text!r} is not an IPv4 range",
            f"write it like {next(ipalloc_range.subnets(1))}, with no host bits set",
        ) from error
    if not subnet.subnet_of(ipalloc_range):
        raise _option_error(
            "ipalloc_default_subnet",
            f"{subnet} is not inside the range {ipalloc_range}",
            with_node_note("choose a part of that range, or another range with --ipalloc-range", node_remedies.RANGES),
        )
    if subnet.prefixlen > SUBNET_PREFIX_MAX:
        raise _option_error(
            "ipalloc_default_subnet",
            f"{subnet} has no address for a pod",
            f"choose a /{SUBNET_PREFIX_MAX} or larger",
        )
    if subnet != ipalloc_range and subnet.prefixlen >= (smallest := smallest_length(Block.of(ipalloc_range))):
        raise _option_error(
            "ipalloc_default_subnet",
            f"only one host could have pods in {subnet}, because a host owns at least a /{smallest} of {ipalloc_range}",
            with_node_note("choose a larger subnet, or a smaller range with --ipalloc-range", node_remedies.RANGES),
        )
    return subnet


def _range6(text: str) -> IPv6Network:
    """Parse an IPv6 range and return its first /96. Raises UserError if the range cannot be used for pods."""
    try:
        network = IPv6Network(text)
    except ValueError as error:
        raise _option_error(
            "ipalloc_range6",
            f"{text!r} is not an IPv6 range",
            "write it like fd00:10:32::/64, with no host bits set",
        ) from error
    first = network.network_address
    if network.prefixlen > RANGE6_PREFIX_MAX or first.is_link_local or first.is_multicast or first.is_reserved:
        raise _option_error(
            "ipalloc_range6",
            f"{text} cannot be used for pods",
            f"choose a private range (RFC 4193) of /{RANGE6_PREFIX_MAX} or larger, like fd00:10:32::/64",
        )
    return IPv6Network((first, RANGE6_PREFIX_MAX))


def _initial_peers(options: Options) -> int | None:
    if options.initial_peers is None:
        return None
    if options.ephemeral:
        raise _option_error(
            "initial_peers", "an ephemeral host never creates a mesh", "leave out --ephemeral or --initial-peers"
        )
    if options.observer:
        raise _option_error(
            "initial_peers",
            "an observer never creates a mesh",
            with_node_note("leave out --observer or --initial-peers", node_remedies.option("observer")),
        )
    return _number("initial_peers", options.initial_peers, 1, INITIAL_PEERS_MAX)


def _routes(texts: tuple[str, ...], mesh: IPNetwork) -> Mapping[IPNetwork, tuple[str, ...]]:
    try:
        return parse_routes(texts, mesh=[mesh])
    except UserError as error:
        raise _option_error("route", error.sentence, error.remedy) from error


def _node_networks(texts: tuple[str, ...], *, mesh: tuple[IPNetwork | None, ...]) -> tuple[IPNetwork, ...]:
    try:
        return parse_node_networks(texts, mesh=[network for network in mesh if network is not None])
    except UserError as error:
        raise _option_error("node_network", error.sentence, error.remedy) from error


def _proxy(options: Options) -> Proxy | None:
    if options.proxy is None or options.proxy == "none":
        return None
    try:
        return parse_proxy(options.proxy, password_file=options.proxy_password_file)
    except UserError as error:
        raise _option_error("proxy", error.sentence, error.remedy) from None


def _admin(text: str) -> TrustAnchor:
    try:
        return TrustAnchor.parse(text)
    except UserError as error:
        raise _option_error("admin", error.sentence, error.remedy) from error


def _default_nickname() -> str:
    """Return the host name as a valid nickname. DHCP or an operator may change it to anything while the agent runs."""
    characters = (character if character.isprintable() else " " for character in socket.gethostname())
    return "-".join("".join(characters).split())[:NICKNAME_CHARACTERS_MAX] or "unnamed"


def _nickname(text: str) -> str:
    if not text or len(text) > NICKNAME_CHARACTERS_MAX or not text.isprintable() or " " in text:
        raise _option_error(
            "nickname",
            f"{text!r} cannot be the name of a host",
            f"use 1 to {NICKNAME_CHARACTERS_MAX} printable characters without spaces",
        )
    return text


def _cluster_name(text: str) -> str:
    if not CLUSTER_NAME.fullmatch(text):
        raise _option_error(
            "cluster_name",
            f"{text!r} cannot be the name of a cluster, which is a part of DNS names",
            'use 1 to 63 lower-case letters, digits and "-", with a letter or a digit at both ends',
        )
    return text


def _datapath(text: str) -> Datapath:
    choices: tuple[Datapath, ...] = get_args(Datapath)
    return _one_of("datapath", text, choices)


def _dns_domain(text: str) -> str:
    domain = text.strip(".").lower()
    if len(domain) > DNS_DOMAIN_CHARACTERS_MAX or not all(_LABEL.fullmatch(label) for label in domain.split(".")):
        raise _option_error("dns_domain", f"{text!r} is not a domain", f"write it like {DEFAULT_DNS_DOMAIN}")
    return domain


def _log_level(text: str) -> LogLevel:
    choices: tuple[LogLevel, ...] = get_args(LogLevel)
    return _one_of("log_level", text, choices)


_ChoiceT = TypeVar("_ChoiceT", bound=str)


def _one_of(name: str, text: str, choices: tuple[_ChoiceT, ...]) -> _ChoiceT:
    for choice in choices:
        if choice == text:
            return choice
    raise _option_error(name, f"{text!r} is not one of {', '.join(choices)}", "choose one of these")


def _number(name: str, text: str, smallest: int, largest: int) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 6 and smallest <= int(text) <= largest):
        raise _option_error(name, f"{text!r} is not a number from {smallest} to {largest}", "choose another number")
    return int(text)


def _duration_s(name: str, text: str, *, days_max: int) -> int:
    """Parse a duration such as "90m" into seconds. Raises UserError unless it is from 1 minute to `days_max` days."""
    seconds = parse_duration(text)
    if not 60 <= seconds <= days_max * 86400:
        raise _option_error(name, f"{text!r} is not a time from 1m to {days_max}d", "write it like 90m, 12h or 7d")
    return seconds


def _secret_file(options: Options, environment: Mapping[str, str]) -> Path:
    if options.secret_file is None:
        return DEFAULT_FILE
    if re.search(SECRET_PATTERN, options.secret_file):
        raise _option_error("secret_file", "this is a secret, not a file", "write it to a file that only root can read")
    if ENVIRONMENT in environment:
        raise _option_error(
            "secret_file",
            f"the cluster secret is given twice, in the variable {ENVIRONMENT} and as a file",
            "unset one of them",
        )
    return Path(os.path.abspath(options.secret_file))


def _option_error(name: str, sentence: str, remedy: str) -> UserError:
    return InvalidOption(name, sentence, remedy=remedy)
