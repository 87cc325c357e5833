"""Resolves the hosts that are named with `--on`, and logs in to them with ssh."""

import os
import re
import shlex
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, NamedTuple

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DEFAULT_DNS_DOMAIN
from weavemesh.operations.remote import device
from weavemesh.operations.remote.client import START_S, Login, LoginThrottle, RemoteClient
from weavemesh.operations.remote.hosts import ALL, Hosts, TargetHost, naming
from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.explain import distinct_names, domain_of, peers_called
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS

VARIABLE: Final = "WEAVEMESH_SSH"
"""Environment variable with the command to use instead of `ssh`. Its options come first, so they take precedence."""
PASSWORD_PROMPT_S: Final = 120.0
"""Login timeout when ssh may prompt the user for a password."""
_OPTIONS: Final = ("-T", "-a", "-x", "-oClearAllForwardings=yes", "-oConnectTimeout=10", "-oServerAliveInterval=20")
"""Options for every ssh login. The host may be compromised, so neither the ssh agent nor any port is forwarded to it.
"""
_OVERRIDES: Final = ("-oRemoteCommand=none", "-oPermitLocalCommand=no", "-oControlMaster=no", "-oLogLevel=ERROR")
"""Options that override ssh settings meant for interactive logins.

An existing master connection (ControlMaster) is still used, but none is created. If weavemesh created one, the user's
other ssh sessions could share it. Those sessions would get no forwarding, and would be cut off when weavemesh exits.

The log level ensures that the last line that ssh prints is the error message.
"""
_REMEDY: Final = "`ssh HOST` must log in without a prompt; set its user, key and address in ~/.ssh/config"
_REMEDY_OUTSIDE: Final = f"{_REMEDY}; on a device, turn its tunnel on, and try the name HOST.{DEFAULT_DNS_DOMAIN}"
_REMEDY_SILENT: Final = (
    "check that the host is up and that its login does not hang; a device also needs its tunnel on, and a rule that "
    "admits it, which `weavemesh why DEVICE HOST tcp/22` prints on the device's host"
)
_REMEDY_DOWN: Final = "the mesh cannot reach it either, so check first that the host is up"
_REMEDY_AFTER_LOGIN: Final = (
    "weavemesh must be installed there, and the user must be root or may run `sudo -n weavemesh`"
)
_AS_ROOT: Final = (
    'PATH=$PATH:/usr/local/bin:/opt/bin; if [ "$(id -u)" = 0 ]; then exec weavemesh "$@"; fi; '
    'exec sudo -n "$(PATH=/usr/local/bin:/usr/bin:$PATH; command -v weavemesh || echo weavemesh)" "$@"'
)
"""Shell script that runs weavemesh as root on the remote host.

sudo is given the full path, because on RHEL it does not search /usr/local/bin. A system-wide installation is preferred
to one in the user's PATH, because sudoers rules refer to the system-wide path. The login shell may be fish or csh, so
the script must not contain single quotes, backslashes or `!`.
"""
_HOST_NAME: Final = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]*")
"""Matches the host names that are safe to pass to ssh. Other names could inject commands, because ssh substitutes the
name into commands in the user's configuration.
"""


def resolve_hosts(
    names: Sequence[str], *, local: ApiClient, options: Sequence[str] = (), ends_tunnels: bool = False
) -> Hosts:
    """Return the hosts with the given names, as known to ssh or to the mesh.

    ALL stands for the peers of the local agent or, without a local agent, of the first named host that answers, or of
    this device's host. `options` are passed to `weavemesh stdio`. `ends_tunnels` says that the command would cut off a
    login through the mesh. Raises UserError if ALL is given and no agent can list the peers.
    """
    typed = [name for name in dict.fromkeys(names) if name != ALL]
    ssh = _Ssh(options, may_prompt=len(names) == 1 and bool(typed) and sys.stdin is not None and sys.stdin.isatty())
    own_host = None
    try:
        report = local.ask(STATUS, BRIEF)
        ssh.in_mesh = _InMesh(report.agent.name, "weavemesh", may_prefer=not ends_tunnels)
    except UserError as error:
        report, own_host = None, None if typed else device.own_host()
        if not typed and not (own_host and is_host_name(own_host)):
            error.extend_remedy(", or let another host list the mesh: `--on HOST,all`")
            raise
    hosts = [ssh.found(own_host)] if own_host else [ssh.typed(name, report, local) for name in typed]
    if ALL not in names:
        return Hosts(hosts)
    if report is None:
        try:
            with naming(first := Hosts(hosts).first()):
                report = first.agent.ask(STATUS, BRIEF)
        except UserError:
            Hosts(hosts).close()
            raise
        if address := device.own_address(report):
            ssh.in_mesh = _InMesh(
                address,
                shlex.join(["weavemesh", "--on", first.name]),
                may_prefer=not ends_tunnels,
                domain=domain_of(report) or DEFAULT_DNS_DOMAIN,
                is_preferred=not typed or _is_mesh_name(report, first.name.rpartition("@")[2]),
            )
    elif not any(host.agent is local for host in hosts):
        hosts.append(TargetHost(distinct_names(report)[report.agent.name], local, report.agent.name))
    return Hosts([*hosts, *ssh.others(report, hosts)], is_all=True)


def hosts_exactly(names: Sequence[str]) -> Hosts:
    """Return a client for each of these ssh destinations.

    Unlike in `resolve_hosts`, the addresses that a peer has published are not tried if ssh cannot connect.
    """
    ssh = _Ssh((), may_prompt=False)
    return Hosts([TargetHost(name, RemoteClient([ssh.login(name)])) for name in names])


def is_host_name(nickname: str) -> bool:
    """Return whether a nickname from the mesh is safe to suggest as an ssh destination. IP addresses are rejected."""
    return bool(_HOST_NAME.fullmatch(nickname)) and not nickname.rpartition(".")[2].isdigit()


def servers_of(name: str) -> set[tuple[str, str]]:
    """Return the (address, port) pairs to which ssh would connect for this name, as far as this host can tell."""
    settings = {"hostname": name.rpartition("@")[2], "port": "22"}
    if _HOST_NAME.fullmatch(settings["hostname"]) and re.fullmatch(r"[\w.@-]+", name):
        with suppress(OSError, subprocess.SubprocessError):
            command = [*_Ssh((), may_prompt=False).program, "-G", "--", name]
            shown = subprocess.run(
                command, input="", capture_output=True, text=True, errors="replace", timeout=START_S, check=True
            )
            settings |= dict(line.partition(" ")[::2] for line in shown.stdout.splitlines())
    addresses = {settings["hostname"]}
    with suppress(OSError, UnicodeError):
        addresses.update(str(result[4][0]) for result in socket.getaddrinfo(settings["hostname"], None))
    return {(address, settings["port"]) for address in addresses}


def _is_mesh_name(report: StatusReport, name: str) -> bool:
    return name.removesuffix(".").endswith(f".{domain_of(report)}") or bool(_peers_at(report, name))


def _peers_at(report: StatusReport, address: str) -> list[PeerStatus]:
    return [peer for peer in report.peers if address in peer.addresses]


class _InMesh(NamedTuple):
    """Describes this machine, if it has a tunnel into the mesh: as a host, or as a device."""

    name: str
    """What `why` calls it."""
    program: str
    """The command with which it asks an agent."""
    may_prefer: bool
    """Whether a peer may be tried at its mesh address before its endpoint."""
    domain: str | None = None
    """For a device, the mesh's domain. Its ssh may know a host's key only under the full name."""
    is_preferred: bool = False
    """Whether the first host was named in the mesh, so that the others are probably reached there too."""


class _Ssh:
    def __init__(self, options: Sequence[str], *, may_prompt: bool) -> None:
        """If `may_prompt` is true, ssh may prompt for a password. Otherwise, it fails instead of prompting."""
        self._options, self._may_prompt = options, may_prompt
        self._throttle = LoginThrottle()
        self.in_mesh: _InMesh | None = None
        try:
            self.program = shlex.split(os.environ.get(VARIABLE, "")) or ["ssh"]
        except ValueError as error:
            raise UserError(
                f"{VARIABLE} cannot be read: {error}",
                remedy="set it to a command such as `ssh -l admin`",
                exit_status=2,
            ) from error

    def typed(self, name: str, report: StatusReport | None, local: ApiClient) -> TargetHost:
        """Return a `TargetHost` for a host name that the user gave with `--on`.

        If ssh cannot connect to that name, it tries the addresses of the peer with that name in `report`.
        """
        user, _, bare = name.rpartition("@")
        peers = peers_called(report, bare) if report else []
        if any(peer.ourselves for peer in peers):
            return TargetHost(name, local, next(peer.name for peer in peers if peer.ourselves))
        logins = [self.login(name, is_down=len(peers) == 1 and not peers[0].reachable)]
        if report is None:
            logins = [logins[0]._replace(remedy=_REMEDY_OUTSIDE, remedy_after_timeout=_REMEDY_SILENT)]
        if len(peers) == 1:
            logins += [self._login_to(peers[0], at) for at in self._destinations(peers[0], user) if at != name]
        return TargetHost(name, RemoteClient(logins))

    def found(self, full_name: str) -> TargetHost:
        """Return a `TargetHost` for the host of this device.

        Any network's resolver can claim to be that host, so ssh must already know its key.
        """
        name = full_name.removesuffix(f".{DEFAULT_DNS_DOMAIN}")
        remedy = f"`ssh {name}` must log in without a prompt; or name the user and the host: `--on USER@HOST,all`"
        logins = (
            self.login(at, options=["-oStrictHostKeyChecking=yes"])._replace(
                remedy=remedy, remedy_after_timeout=_REMEDY_SILENT, is_in_mesh=True
            )
            for at in (name, full_name)
        )
        return TargetHost(name, RemoteClient([*logins]))

    def others(self, report: StatusReport, named: Sequence[TargetHost]) -> list[TargetHost]:
        """Return a `TargetHost` for each peer in `report`, except this host and those that the user has already
        `named`.

        ssh logs in with the user name of the first named host. Peers that were removed from the mesh are skipped, and
        so are surplus unproven peers, because they may be Sybil hosts.
        """
        user = named[0].name.rpartition("@")[0] if named else ""
        excluded = departed_peers(report.peers, report.ipam) | {report.agent.name}
        texts = (host.name.rpartition("@")[2] for host in named)
        called = (peers_called(report, text) or _peers_at(report, text) for text in texts)
        excluded |= {peers[0].name for peers in called if len(peers) == 1}
        names = distinct_names(report)
        peers = [peer for peer in report.peers if peer.foremost and peer.name not in excluded]
        hosts = []
        for peer in sorted(peers, key=lambda peer: (not peer.reachable, names[peer.name])):
            # If the peer has no usable nickname or address, try its peer name, which the user's ssh configuration may
            # define.
            destinations = self._destinations(peer, user) or [re.sub(r"\W", "", peer.name)]
            logins = [self._login_to(peer, at) for at in destinations]
            hosts.append(TargetHost(names[peer.name], RemoteClient(logins), peer.name))
        return hosts

    def _login_to(self, peer: PeerStatus, destination: str) -> Login:
        login = self.login(destination, peer.name, is_down=not peer.reachable)
        if self.in_mesh is None or not peer.reachable or destination.rpartition("@")[2] not in self._in_mesh(peer):
            return login
        why = f"{self.in_mesh.program} why {self.in_mesh.name} {self._in_mesh(peer)[-1]} tcp/22"
        remedy = f"check that its login does not hang, and see whether a policy closes ssh: `{why}`"
        return login._replace(remedy_after_timeout=remedy, is_in_mesh=True)

    def login(
        self, destination: str, peer: str | None = None, *, is_down: bool = False, options: Sequence[str] = ()
    ) -> Login:
        def command(words: Sequence[str]) -> list[str]:
            remote_command = shlex.join(["sh", "-c", _AS_ROOT, "weavemesh", *words, *self._options])
            batch = () if self._may_prompt else ("-oBatchMode=yes",)
            return [*self.program, *_OPTIONS, *_OVERRIDES, *options, *batch, "--", destination, remote_command]

        remedy = _REMEDY_DOWN if is_down else _REMEDY
        return Login(
            command,
            remedy,
            peer,
            PASSWORD_PROMPT_S if self._may_prompt else START_S,
            _REMEDY_AFTER_LOGIN,
            self._throttle,
        )

    def _destinations(self, peer: PeerStatus, user: str) -> list[str]:
        """Return the ssh destinations for a peer, in the order in which they are tried."""
        names = [peer.nickname] if _HOST_NAME.fullmatch(peer.nickname) else []
        outside, inside = _endpoint(peer), self._in_mesh(peer)
        # A router usually drops the login, which costs the whole timeout. Its address is still tried last, because the
        # NAT of a cloud passes all ports on.
        mesh = self.in_mesh
        prefers_mesh = mesh is not None and mesh.may_prefer and (peer.endpoint_is_nat or mesh.is_preferred)
        others = (*inside, *outside) if prefers_mesh else (*outside, *inside)
        return [f"{user}@{name}" if user else name for name in (*names, *others)]

    def _in_mesh(self, peer: PeerStatus) -> list[str]:
        """Return the destinations that lead to a peer's mesh address, which is reachable even behind NAT."""
        addresses = _plain(peer.addresses[:1]) if peer.tunnel == "live" else []
        domain = self.in_mesh and self.in_mesh.domain
        full_name = f"{peer.nickname.lower().partition('.')[0]}.{domain}"
        return [full_name, *addresses] if addresses and domain and is_host_name(full_name) else addresses


def _endpoint(peer: PeerStatus) -> list[str]:
    """Return the underlay address of a peer, or an empty list unless its tunnel is live and direct."""
    # The endpoint of a stream may be a proxy rather than the peer.
    is_direct = peer.tunnel == "live" and peer.via == "direct" and peer.transport != "tcp"
    return _plain([peer.endpoint.rpartition(":")[0].strip("[]")]) if peer.endpoint and is_direct else []


def _plain(texts: Sequence[str]) -> list[str]:
    """Return those of the texts that are addresses, without their zones."""
    addresses = []
    for text in texts:
        with suppress(ValueError):
            addresses.append(str(ip_address(text.partition("%")[0])))
    return addresses
