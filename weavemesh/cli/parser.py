"""The argument parser: all commands with their options and help texts."""

import argparse
import re
from textwrap import indent
from typing import Any, NoReturn, TypeAlias

from weavemesh import __version__
from weavemesh.base.errors import UserError
from weavemesh.config.options import add_flags

EXIT_STATUSES = {
    0: "all is well",
    1: "there is a problem",
    2: "the command was used wrongly",
    3: "no agent runs on this host",
}
FIRST_HOSTS = """\
host1# weavemesh secret --write       # copy /etc/weavemesh/secret to host2
host1# weavemesh up
host2# weavemesh up host1
"""
_POLICY_EXAMPLE = """\
weavemesh policy apply database.yaml

  policies:                  # the short form, in database.yaml
    database:
      for: app=db            # labels, as `kubectl -l` reads them; `any` is every container
      in:                    # or `any`, or `none`; `out` with `to` is for the other direction
        - from: app=web      # or `any`, or networks: [10.0.0.0/8, "!10.1.0.0/16"]
          ports: tcp/5432    # or several: [tcp/5000-5999, udp/53]
"""
_STATUSES = "".join(f"\n  {number}  {meaning}" for number, meaning in EXIT_STATUSES.items())
_STATUSES_IN_A_LINE = ", ".join(f"{number} {meaning}" for number, meaning in EXIT_STATUSES.items())
_EPILOG = f"""\
`weavemesh help COMMAND` explains one command.

exit status:{_STATUSES}

the first two hosts of a mesh:
{indent(FIRST_HOSTS, "  ")}"""

Commands: TypeAlias = "argparse._SubParsersAction[argparse.ArgumentParser]"


class UsageError(UserError):
    """The command line is wrong."""

    def __init__(self, command: argparse.ArgumentParser, sentence: str) -> None:
        super().__init__(sentence, remedy=f"see `{command.prog} --help`", exit_status=2)
        self.usage = command.format_usage()
        """The usage line of the command."""


class _Parser(argparse.ArgumentParser):
    """Raises UsageError instead of ending the process."""

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        # argparse would report unknown arguments with the usage of the whole program, not with that of the command.
        found, unknown = super().parse_known_args(args, namespace)
        if hasattr(found, "files"):  # `-f one -f other`, as for kubectl
            found.files = [*found.files, *(word for word in unknown if word == "-" or not word.startswith("-"))]
            unknown = [word for word in unknown if word not in found.files]
        if unknown:
            self.error(f"unrecognized arguments: {' '.join(unknown)}")
        return found, unknown

    def error(self, message: str) -> NoReturn:
        raise UsageError(self, message.partition(" (choose from")[0])  # the usage or the help lists the choices


class _Formatter(argparse.HelpFormatter):
    """Wraps text, but leaves text that already has several lines as it is."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return text if "\n" in text else super()._fill_text(text, width, indent)


def parser() -> argparse.ArgumentParser:
    """The parser of the whole command line. It raises UsageError.

    The attribute `run` of its result names the function to call: "module:function", in the package `weavemesh.cli`.
    """
    top: argparse.ArgumentParser = _Parser(
        prog="weavemesh",
        description="An encrypted mesh network between hosts and their containers.",
        epilog=_EPILOG,
        formatter_class=_Formatter,
        allow_abbrev=False,
    )
    top.add_argument("--version", action="version", version=f"weavemesh {__version__}")
    commands = top.add_subparsers(title="commands", metavar="COMMAND", required=True)
    _add_up(commands)
    _add_status(commands)
    _add_check(commands)
    _add_why(commands)
    _add_flows(commands)
    _add_ui(commands)
    _add_connect(commands)
    _add_ring(commands)
    _add_down(commands)
    _add_rotate_key(commands)
    _add_expose(commands)
    _add_attach(commands)
    _add_dns(commands)
    _add_policy(commands)
    _add_capture(commands)
    _add_cni(commands)
    _add_manifest(commands)
    _add_kubernetes(commands)
    _add_report(commands)
    _add_secret(commands)
    version = _add(commands, "version", "version:version", "print the version", example="weavemesh version --json")
    _add_json(version)
    return top


def _add_up(commands: Commands) -> None:
    up = _add(
        commands,
        "up",
        "up:up",
        "start the agent and join the mesh, or connect a running agent to more hosts",
        example="weavemesh up host1 host2:7000 --nickname web3",
        more="Hosts, address ranges, port, interface, state folder and secret file are kept from the last start. All "
        "other options count only if they are given again. Where the systemd service is enabled, it starts the "
        "service, whose options are in /etc/weavemesh/options. A first start without hosts creates a new mesh. "
        "Hosts that name each other create one mesh together. Each option can also be set as an environment variable: "
        "--ipalloc-range as WEAVEMESH_IPALLOC_RANGE.",
    )
    up.add_argument(
        "targets", nargs="*", metavar="HOST[:PORT]", help="a host of the mesh; the other hosts are found automatically"
    )
    up.add_argument("--foreground", action="store_true", help="run the agent in this process, as in a systemd service")
    up.add_argument("--no-resume", action="store_true", help="do not use the kept hosts and options")
    up.add_argument(
        "--wait",
        type=_seconds,
        default=30.0,
        metavar="SECONDS",
        help="wait at most this long until the agent is ready; 0: do not wait (default: 30)",
    )
    _add_json(up)
    _add_state_dir(up)
    add_flags(up)


def _add_status(commands: Commands) -> None:
    status = _add(
        commands,
        "status",
        "status:status",
        "show the state of this host and of the mesh, and all problems",
        example="weavemesh status peers",
        more="The exit status is 0 only if all is well.",
    )
    status.add_argument(
        "part",
        nargs="?",
        choices=("peers", "connections", "targets", "ipam", "pods"),
        help="show only this part, in full",
    )
    _add_json(status)


def _add_check(commands: Commands) -> None:
    check = _add(
        commands,
        "check",
        "check:check",
        "send packets between pods and to the outside, and show where they stop",
        example="weavemesh check web3",
        more="The agent creates test pods on this host and on the others for some seconds. The exit status is 0 only "
        "if all packets arrive and a test pod finds names.",
    )
    check.add_argument(
        "peers",
        nargs="*",
        metavar="PEER",
        help="name or address of a peer, pod or container (default: all peers)",
    )
    _add_json(check)


def _add_why(commands: Commands) -> None:
    why = _add(
        commands,
        "why",
        "why:explain_path",
        "explain the path between two peers or pods, and whether network policies allow a connection",
        example="weavemesh why shop/web shop/db tcp/5432",
    )
    why.add_argument("one", metavar="A", help="name or address of a peer, pod or container")
    why.add_argument(
        "other",
        nargs="?",
        metavar="B",
        help="the other end of the path, on Kubernetes also a Service (default: this host)",
    )
    why.add_argument(
        "port",
        nargs="?",
        type=_port,
        metavar="PROTOCOL/PORT",
        help="also say which network policies allow or deny connections from A to this port of B",
    )
    _add_json(why)
    netcheck = _add(
        commands,
        "netcheck",
        "why:check_network",
        "show at which addresses other hosts see this host, and the type of its NAT",
        example="weavemesh netcheck",
    )
    _add_json(netcheck)


def _add_flows(commands: Commands) -> None:
    flows = _add(
        commands,
        "flows",
        "flows:flows",
        "list the connections of this host's pods and containers, and what network policies deny",
        example="weavemesh flows --follow --pod shop/web",
        more="It lists the connections that the kernel holds now, and the last denied ones. With --follow, it prints "
        "connections when they begin and when the kernel forgets them, for TCP two minutes after their end. If "
        "another host denies a connection, it is unanswered here, and denied there.",
    )
    flows.add_argument("--follow", action="store_true", help="print what happens from now on, until interrupted")
    flows.add_argument("--pod", metavar="NAME", help="only from or to this pod, container or address")
    flows.add_argument("--to", metavar="NAME", help="only to this pod, container, host or address")
    flows.add_argument("--dropped", action="store_true", help="only what is denied or not answered")
    _add_json(flows)


def _add_ui(commands: Commands) -> None:
    _add(
        commands,
        "ui",
        "ui:ui",
        "show the hosts, tunnels and containers of the mesh in a browser",
        example="weavemesh ui",
        more="It prints the address of the page, which only browsers on this host can open, and runs until Ctrl-C.",
    )


def _add_connect(commands: Commands) -> None:
    connect = _add(
        commands,
        "connect",
        "connect:connect",
        "connect the running agent to more hosts",
        example="weavemesh connect host3 host4:7000",
    )
    connect.add_argument("targets", nargs="+", metavar="HOST[:PORT]")
    connect.add_argument("--replace", action="store_true", help="forget all hosts that were given before")
    _add_json(connect)
    forget = _add(
        commands,
        "forget",
        "connect:forget",
        "no longer connect to these hosts",
        example="weavemesh forget host3",
        more="Open connections stay open.",
    )
    forget.add_argument("targets", nargs="+", metavar="HOST[:PORT]")
    _add_json(forget)


def _add_ring(commands: Commands) -> None:
    rmpeer = _add(
        commands,
        "rmpeer",
        "ring:rmpeer",
        "remove a host that will not come back, so that others can use its addresses",
        example="weavemesh rmpeer web3",
        more="Run this on one host of the mesh. A host that runs cannot be removed. If a removed host comes back, it "
        "continues as before, unless others already use its addresses.",
    )
    rmpeer.add_argument("peer", nargs="?", metavar="NAME", help="nickname or name, as in `weavemesh status peers`")
    rmpeer.add_argument(
        "--without-secret", action="store_true", help="remove all hosts that do not have the new cluster secret"
    )
    _add_json(rmpeer)
    ipam = _add(
        commands,
        "ipam",
        "ring:ipam",
        "allocate, release or look up addresses",
        example="weavemesh ipam lookup 10.32.0.7",
        more="lookup ADDRESS|NAME|IDENT: show what uses an address, or the address of a name. allocate IDENT: get "
        "any free address. claim IDENT ADDRESS: get this address. release IDENT: give the address back. "
        "yield CIDR [NAME]: give up a block that this host and another one both own.",
    )
    ipam.add_argument("action", choices=("lookup", "allocate", "claim", "release", "yield"))
    ipam.add_argument(
        "subject", metavar="IDENT|ADDRESS|CIDR", help="any name for the user of the address, an address, or a block"
    )
    ipam.add_argument(
        "other", nargs="?", metavar="ADDRESS|NAME", help="claim: the address; yield: the host that keeps the block"
    )
    _add_json(ipam)


def _add_down(commands: Commands) -> None:
    stop = _add(
        commands,
        "stop",
        "down:stop",
        "stop the agent; tunnels and pods continue to work",
        example="weavemesh stop && weavemesh up",
    )
    _add_json(stop)
    down = _add(
        commands,
        "down",
        "down:down",
        "stop the agent and remove the tunnels, but keep identity and addresses",
        example="weavemesh down",
        more="Running containers have no connection until the next `weavemesh up`. This also works if the agent hangs "
        "or does not run.",
    )
    down.add_argument(
        "--leave", action="store_true", help="first give the addresses to other hosts, then also delete the identity"
    )
    reset = _add(
        commands,
        "reset",
        "down:reset",
        "like down, but also delete identity and addresses",
        example="weavemesh reset",
        more="The next `weavemesh up` starts as a new peer. Nothing is deleted if the state folder contains files of "
        "other programs.",
    )
    uninstall = _add(
        commands,
        "uninstall",
        "down:uninstall",
        "like down, but also remove the containers' interfaces, the Docker networks and the CNI plugin",
        example="weavemesh uninstall",
        more="Run it before you delete the program. The Debian package does that. Identity, addresses, secret and "
        "options stay.",
    )
    for command in (down, reset, uninstall):
        _add_json(command)
        _add_state_dir(command)
        command.add_argument("--interface", help="name of the WireGuard device (default: that of the last start)")


def _add_rotate_key(commands: Commands) -> None:
    rotate_key = _add(
        commands,
        "rotate-key",
        "rotate_key:rotate_key",
        "replace the WireGuard key of this host; no packet is lost",
        example="weavemesh rotate-key",
        more="With `weavemesh up --rotate-key-every 30d` this happens automatically.",
    )
    _add_json(rotate_key)


def _add_expose(commands: Commands) -> None:
    expose = _add(
        commands,
        "expose",
        "pod:expose",
        "give this host one more address in the mesh, and print it",
        example="weavemesh expose 10.32.0.99",
        more="Other machines can then reach pods through this host. Pods see this address as the source. It is kept "
        "until `weavemesh hide`, also after a restart.",
    )
    expose.add_argument("address", nargs="?", type=_address, metavar="ADDRESS", help="which address (default: any)")
    _add_json(expose)
    hide = _add(commands, "hide", "pod:hide", "remove the address that `expose` added", example="weavemesh hide")
    _add_json(hide)


def _add_attach(commands: Commands) -> None:
    attach = _add(
        commands,
        "attach",
        "pod:attach",
        "connect a container, a process or a network namespace to the mesh",
        example="weavemesh attach mycontainer",
        more="Use this if no container runtime does it. Docker containers are attached again when they restart. They "
        "keep their address until they are removed or detached.",
    )
    attach.add_argument("--address", type=_address, metavar="ADDRESS", help="which address (default: any)")
    attach.add_argument(
        "--default-route", action="store_true", help="use this interface for all traffic, not only for the mesh"
    )
    attach.add_argument(
        "--name", type=_container_name, metavar="NAME", help="its name in the mesh (default: that of the container)"
    )
    attach.add_argument(
        "--label", action="append", default=[], type=_label, metavar="KEY=VALUE", help="a label; can be repeated"
    )
    detach = _add(
        commands,
        "detach",
        "pod:detach",
        "disconnect a container, a process or a network namespace from the mesh",
        example="weavemesh detach mycontainer",
    )
    for command in (attach, detach):
        command.add_argument(
            "netns", metavar="NETNS|PID|CONTAINER", help="a path, a name of `ip netns`, a process id or a container"
        )
        command.add_argument(
            "--ifname", default="mesh0", metavar="NAME", help="name of the interface in the container (default: mesh0)"
        )
        _add_json(command)
    ps = _add(commands, "ps", "pod:ps", "list the pods and containers of this host", example="weavemesh ps shop/")
    ps.add_argument("words", nargs="*", metavar="WORD", help="only those with this in their container, pod or address")
    ps.add_argument("--all", action="store_true", help="list what runs on all hosts of the mesh, with its labels")
    _add_json(ps)


def _add_dns(commands: Commands) -> None:
    actions = _add_group(commands, "dns", "add, remove or list names in the mesh", example="weavemesh dns list")
    add = _add(
        actions,
        "add",
        "dns:add",
        "add a name for an address",
        example="weavemesh dns add printer 192.168.1.9",
        more="Hosts and containers have names without it. An address of the mesh gets a name on the host that owns it.",
    )
    add.add_argument("name", metavar="NAME", help="the name, with or without the domain of the mesh")
    add.add_argument("addresses", nargs="+", type=_address, metavar="ADDRESS", help="an IPv4 address")
    remove = _add(
        actions,
        "remove",
        "dns:remove",
        "remove a name that was added on this host",
        example="weavemesh dns remove printer",
    )
    remove.add_argument("name", metavar="NAME")
    remove.add_argument(
        "address", nargs="?", type=_address, metavar="ADDRESS", help="only from this one (default: all)"
    )
    show = _add(
        actions,
        "list",
        "dns:list_names",
        "list the names that were added, on all hosts",
        example="weavemesh dns list",
        more="`weavemesh ps --all` lists all names.",
    )
    for command in (add, remove, show):
        _add_json(command)
    dns_args = _add(
        commands,
        "dns-args",
        "dns:dns_args",
        "print the options with which a new container looks up names in the mesh",
        example="weavemesh dns-args",
        more="They are for `docker run $(weavemesh dns-args) IMAGE`, and for the same with podman and nerdctl.",
    )
    _add_json(dns_args)


def _add_policy(commands: Commands) -> None:
    actions = _add_group(
        commands,
        "policy",
        "restrict which containers can connect to each other",
        example="weavemesh policy apply database.yaml",
        more="On Kubernetes, use kubectl.",
    )
    apply = _add(
        actions,
        "apply",
        "policy:apply",
        "add network policies to this host, or replace those of the same name",
        example=_POLICY_EXAMPLE,
        more="A file can contain NetworkPolicies, ClusterNetworkPolicies, and policies in a short form, also in lists "
        "as `kubectl get -o yaml` prints them. Other objects of Kubernetes are skipped. The policies count for "
        "the containers of this host, and of hosts that run with `--policy-from` and the name of this host.",
    )
    apply.add_argument("-f", action="store_true", help=argparse.SUPPRESS)  # kubectl needs it before a file
    apply.add_argument("--filename", action="append", help=argparse.SUPPRESS)
    apply.add_argument("-R", "--recursive", action="store_true", help="also read the folders in a folder")
    apply.add_argument(
        "files", nargs="*", metavar="FILE", help="YAML or JSON: a file, a folder, or - for standard input"
    )
    delete = _add(
        actions,
        "delete",
        "policy:delete",
        "delete network policies that were applied on this host",
        example="weavemesh policy delete database",
    )
    delete.add_argument("names", nargs="+", metavar="NAME")
    show = _add(
        actions,
        "list",
        "policy:list_policies",
        "list the network policies that count on this host",
        example="weavemesh policy list",
    )
    watch = _add(
        actions,
        "watch",
        "policy_watch:watch",
        "print connections that network policies deny, until interrupted",
        example="weavemesh policy watch",
        more="It begins with the last ones. A connection is denied on the host of the pod whose policies forbid it, so "
        "run this there. The number at the end of a line counts the packets.",
    )
    for command in (apply, delete, show, watch):
        _add_json(command)


def _add_capture(commands: Commands) -> None:
    capture = _add(
        commands,
        "capture",
        "capture:capture",
        "write the packets of a pod or container of this host to standard output, for Wireshark and others",
        example="weavemesh capture shop/web tcp port 80 | wireshark -k -i -",
        more="The format is pcap. This needs the program tcpdump. It ends when nobody reads its output any more.",
    )
    capture.add_argument("name", metavar="NAME", help="name or address of a pod or container")
    capture.add_argument(
        "filter", nargs="*", metavar="FILTER", help="which packets, as in pcap-filter(7) (default: all)"
    )
    mirror = _add(
        commands,
        "mirror",
        "mirror:mirror",
        "copy the packets of a pod or container of this host to a collector, or list all mirrors",
        example="weavemesh mirror shop/web --to monitoring/suricata",
        more="The collector gets all packets from and to the pod in VXLAN packets, at UDP port 4789, through the "
        "encrypted mesh. This continues after a restart. It ends with --stop, or if the pod or the collector is gone "
        "for 10 minutes.",
    )
    mirror.add_argument("name", nargs="?", metavar="NAME", help="name or address of a pod or container")
    action = mirror.add_mutually_exclusive_group()
    action.add_argument("--to", metavar="COLLECTOR", help="name or address of a host, pod or container in the mesh")
    action.add_argument("--stop", action="store_true", help="no longer copy the packets of this pod")
    mirror.add_argument(
        "--port", type=_port, metavar="PROTOCOL/PORT", help="copy only packets from or to this port, such as tcp/80"
    )
    _add_json(mirror)


def _add_cni(commands: Commands) -> None:
    actions = _add_group(
        commands, "cni", "install or remove the CNI plugin for container runtimes", example="weavemesh cni install"
    )
    install = _add(
        actions,
        "install",
        "cni:install",
        "install the CNI executables and the CNI configuration",
        example="weavemesh cni install",
        more="You can run it again at any time. It keeps a configuration that was changed.",
    )
    uninstall = _add(
        actions,
        "uninstall",
        "cni:uninstall",
        "remove the CNI configuration and the CNI executables",
        example="weavemesh cni uninstall",
        more="Delete the pods first, because container runtimes need the executable to delete them.",
    )
    for command in (install, uninstall):
        _add_cni_folders(command)
        command.add_argument(
            "--force", action="store_true", help="replace or remove also a configuration that was changed"
        )
        _add_json(command)


def _add_manifest(commands: Commands) -> None:
    manifest = _add(
        commands,
        "manifest",
        "manifest:manifest",
        "print the Kubernetes manifest that runs weavemesh on all nodes of a cluster",
        example="weavemesh manifest --ipalloc-range 10.64.0.0/12 >weavemesh.yaml",
        more="Other options can be added to the manifest, as environment variables of the agent.",
    )
    manifest.add_argument(
        "--encryption-secret",
        metavar="FILE",
        help="include the cluster secret from this file (-: from standard input), and keep the output private",
    )
    manifest.add_argument(
        "--force-weak-secret", action="store_true", default=None, help="accept a secret that a person chose"
    )
    manifest.add_argument(
        "--own-node-policy",
        action="store_true",
        help="include a policy that lets each agent change only its own Node object (Kubernetes 1.30 or newer)",
    )
    manifest.add_argument("--namespace", default="weavemesh", help="namespace of the objects (default: weavemesh)")
    manifest.add_argument("--image", help="name of the container image, as in your registry")
    add_flags(manifest, only_common=True)


def _add_kubernetes(commands: Commands) -> None:
    parts = _add_group(
        commands,
        "kubernetes",
        "commands that the pods of weavemesh run on Kubernetes (see `weavemesh manifest`)",
        example="weavemesh kubernetes ready",
        more="Options of `weavemesh up` are set as environment variables. The API server names the other nodes.",
    )

    def add_part(name: str, summary: str) -> argparse.ArgumentParser:
        return _add(parts, name, f"kubernetes:{name}", summary, example=f"weavemesh kubernetes {name}")

    agent = add_part("agent", "run the agent of this node")
    wireguard = add_part("wireguard", "run wireguard-go for the agent if the kernel has no WireGuard")
    wireguard.add_argument("--interface", default="wm0", help="name of the WireGuard device (default: wm0)")
    add_part("alive", "check whether the agent of this node answers (liveness probe)")
    add_part("ready", "check whether this node is in the mesh (startup probe)")
    uninstall = add_part("uninstall", "remove weavemesh from this node when its pods are deleted")
    uninstall.add_argument("--no-wait", dest="wait", action="store_false", help="do not wait for the pods")
    uninstall.add_argument("--stay", action="store_true", help="then keep running, as a pod of a DaemonSet must")
    for part in (agent, uninstall):
        _add_state_dir(part)
        _add_cni_folders(part)
        part.set_defaults(interface=None)


def _add_report(commands: Commands) -> None:
    report = _add(
        commands,
        "report",
        "report:report",
        "print the data for a bug report as JSON, without secrets",
        example="weavemesh report > report.json",
    )
    _add_state_dir(report)


def _add_secret(commands: Commands) -> None:
    secret = _add(
        commands,
        "secret",
        "secret:secret",
        "create the cluster secret, show its fingerprint, or replace it",
        example="weavemesh secret --write && weavemesh secret fingerprint",
        more="A host needs the cluster secret to join the mesh. All hosts have the same one. `rotate` replaces it "
        "while the mesh runs: it creates a second secret, and both are accepted. Copy its file to all hosts, and run "
        "`rotate` there, too. When `weavemesh status` says that all hosts accept it, run `rotate --forget` on each "
        "host.",
    )
    secret.add_argument("action", nargs="?", choices=("new", "fingerprint", "rotate"), default="new")
    secret.add_argument(
        "--write",
        nargs="?",
        const="",
        metavar="FILE",
        help="write the secret to a file that only root can read (default: /etc/weavemesh/secret)",
    )
    secret.add_argument("--force", action="store_true", help="replace an existing file")
    secret.add_argument("--secret-file", metavar="FILE", help="fingerprint, rotate: the file with the secret")
    secret.add_argument("--forget", action="store_true", help="rotate: accept only the new secret")
    _add_json(secret)


def _add(
    commands: Commands, name: str, run: str, summary: str, *, example: str, more: str = ""
) -> argparse.ArgumentParser:
    """Add a command. `run` names its function: "module:function"."""
    command = commands.add_parser(
        name,
        help=summary,
        description=_description(summary, more),
        epilog=f"example: {example}\nexit status: {_STATUSES_IN_A_LINE}",
        formatter_class=_Formatter,
        allow_abbrev=False,
        add_help=False,
    )
    command.set_defaults(run=run)
    # `weave expose -h NAME` gives the address a name. `weavemesh.cli.weavenet` explains that this is not possible.
    flags = ("--help",) if name == "expose" else ("-h", "--help")
    command.add_argument(*flags, action="help", help="show this help message and exit")
    command.add_argument("--run-dir", metavar="DIR", help="sockets and log of the agent (default: /run/weavemesh)")
    return command


def _add_group(commands: Commands, name: str, summary: str, *, example: str, more: str = "") -> Commands:
    """Add a command that has commands of its own."""
    group = commands.add_parser(
        name,
        help=summary,
        description=_description(summary, more),
        epilog=f"example: {example}",
        allow_abbrev=False,
    )
    return group.add_subparsers(title="commands", metavar="COMMAND", required=True)


def _description(summary: str, more: str) -> str:
    return f"{summary[0].upper()}{summary[1:]}. {more}".strip()


def _add_json(command: argparse.ArgumentParser) -> None:
    command.add_argument("--json", action="store_true", help="print JSON")


def _add_state_dir(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--state-dir",
        metavar="DIR",
        help="identity and addresses; kept for later commands (default: /var/lib/weavemesh)",
    )


def _add_cni_folders(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--bin-dir", default="/opt/cni/bin", metavar="DIR", help="folder of CNI executables (default: /opt/cni/bin)"
    )
    command.add_argument(
        "--conf-dir",
        default="/etc/cni/net.d",
        metavar="DIR",
        help="folder of CNI configurations (default: /etc/cni/net.d)",
    )


def _seconds(text: str) -> float:
    value = float(text)
    if not 0 <= value <= 86400:
        raise ValueError("not between 0 and 86400")
    return value


def _container_name(text: str) -> str:
    if not re.fullmatch(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,252}", text):
        raise argparse.ArgumentTypeError("write a name of letters, digits, '_', '.' and '-'")
    return text


def _label(text: str) -> tuple[str, str]:
    key, separator, value = text.partition("=")
    if not key or not separator:
        raise argparse.ArgumentTypeError("write a label like app=web")
    return key, value


def _port(text: str) -> tuple[str, int | None]:
    found = re.fullmatch(r"(tcp|udp|sctp)/(\d{1,5})|icmp|icmpv6", text)
    if found is None or int(found[2] or 0) > 65535:
        raise argparse.ArgumentTypeError("write it like tcp/80, udp/53 or icmp")
    return found[1] or text, int(found[2]) if found[2] else None


def _address(text: str) -> str:
    """Without the prefix length, which Weave Net requires and weavemesh knows."""
    return text.partition("/")[0]
