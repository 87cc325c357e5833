"""Translates command lines that users know from other tools, such as Weave Net, Docker, kubectl and Tailscale.

The rules only produce advice. They see a line that has already failed, and their result is never run.
`weavemesh.config.weavenet` translates Weave Net's environment variables.
"""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

OTHER_PROGRAMS: Final = ("docker", "journalctl", "systemctl")
"""A translation that begins with one of these words is a command of that program."""


class Rewrite(NamedTuple):
    """Replaces the part of a line that matches `pattern`. The replacement and the reason can refer to its groups."""

    pattern: str
    replacement: str
    reason: str


class Advice(NamedTuple):
    """Answers a line for which no single command is right, or for which a wrong guess would do harm."""

    pattern: str
    reason: str
    remedy: str


class Translation(NamedTuple):
    words: list[str]
    reasons: list[str]


_VALUE: Final = r"[= ]\S+"
_NAME: Final = r"[^- ]\S*"
"""Matches a word that is not an option."""
_ADDRESS: Final = r"(?:ip:)?(\d+\.\d+\.\d+\.\d+)(?:/\d+)?"
_RESTART: Final = "a restart takes two commands, and keeps the stored options (`weavemesh set` lists them)"
_INVITED: Final = "a host joins with an invitation, which `weavemesh invite` prints on a host of the mesh"
_ONLY_PREPARES: Final = "`weavemesh compose` only prepares the project"
_COMPOSE_OPTIONS: Final = rf"(?: (?:-f|--file|-p|--project-name|--env-file){_VALUE})*"

_SYSTEMD: Final = (
    Rewrite(
        r"^(start|stop|restart|reload|status|enable|disable|is-active|up|down)( --now)? weavemesh(?:\.service)?(?= |$)",
        r"\1\2",
        "the name of the service is not needed",
    ),
    Rewrite(r"^start$", "up", "`up` starts the agent"),
    Rewrite(r"^(restart|reload)$", "stop && up", _RESTART),
    Rewrite(r"^enable( --now)?$", "up --enable", "`up --enable` starts the agent at each boot"),
    Rewrite(r"^disable( --now)?$", r"systemctl disable\1 weavemesh", "systemd starts the agent at boot"),
    Rewrite(r"^is-active$", "status", "`status` exits with 3 if no agent runs"),
    Rewrite(r"^logs?\b.*", "journalctl -u weavemesh", "the log is in /run/weavemesh/agent.log, or else in the journal"),
)
_VPNS: Final = (
    Rewrite(r"^((join|login|up) )?INVITATION\b", "up --invitation INVITATION", "`up` joins a mesh with an invitation"),
    Rewrite(r"^login$", "up --invitation INVITATION", _INVITED),
    Rewrite(r"^(join|login)(?= |$)", "up", "`up` joins a mesh, with a host's name or with an invitation"),
    Rewrite(
        rf"^(up\b.*) (?:--?auth-?key|--setup-key|-k|--token|--key|--invite){_VALUE}",
        r"\1 --invitation INVITATION",
        _INVITED,
    ),
    Rewrite(rf"^(up\b.*) --(?:login-server|management-url){_VALUE}", r"\1", "a mesh has no server"),
    Rewrite(r"^(up\b.*) --(?:join|peers?|targets)[= ]", r"\1 ", "the hosts to join are arguments"),
    Rewrite(r"^init(?= |$)", "up --init", "`up` creates a mesh"),
    Rewrite(r"^leave\b.*", "down --leave", "`down` leaves the mesh"),
    Rewrite(r"^down w[gm]\d+$", "down", "a host has only one mesh, so `down` takes no interface"),
    Rewrite(r"^ping(?: -[ciwW] ?[\d.]+| -[46])*(?= |$)", "check", "`check` sends test packets"),
    Rewrite(r"^(traceroute|tracepath|mtr)(?= )", "why", "`why` explains a path"),
    Rewrite(r"^(peers?|hosts?|nodes?)( ls| list| show)?$", "status", "`status` lists the hosts"),
    Rewrite(r"^(show|info|ls|list|ip|whoami)\b.*", "status", "`status` lists the hosts and their addresses"),
    Rewrite(
        rf"^(?:whois|lookup|resolve|dns (?:query|lookup|resolve)) ({_NAME}).*",
        r"ipam lookup \1",
        "`ipam lookup` looks up a name or an address",
    ),
    Rewrite(r"^ipam (?=[\d.]+$)", "ipam lookup ", "the action comes first"),
    Rewrite(r"^ipam (ls|list|show|status)$", "status ipam", "`status` shows who owns which addresses"),
    Rewrite(r"^dns args$", "dns-args", "`dns-args` has a hyphen"),
    Rewrite(r"^dns status$", "status --details", "`status` shows the DNS server"),
    Rewrite(r"^invite (ls|list|show)$", "status", "`status` lists the open invitations"),
    Rewrite(
        rf"^invite (?!revoke|uses|expires|help|INVITATION){_NAME}$",
        "invite",
        "an invitation is not tied to a host's name",
    ),
    Rewrite(r"^secret (create|generate)(?= |$)", "secret new", r"`\1` is called `new`"),
    Rewrite(r"^secret (show|get|print)$", "secret fingerprint", "the secret is never printed, only its fingerprint"),
    Rewrite(r"^(bugreport|debug)\b.*", "report", "`report` prints the data for a bug report"),
    Rewrite(r"^-[vV]$", "version", "`version` prints the version"),
)
_DOCKER_AND_KUBECTL: Final = (
    Rewrite(r"^(up\b.*) (?:-d|--detach)(?= |$)", r"\1", "`up` already starts the agent in the background"),
    Rewrite(r"^network (ls|list)$", "docker network ls", "Docker manages its networks"),
    Rewrite(r"^(?=network (connect|disconnect|inspect) )", "docker ", "Docker manages its networks"),
    Rewrite(rf"^(attach|detach) weavemesh ({_NAME})$", r"\1 \2", "the container is enough"),
    Rewrite(r"^(get (pods?|po|containers?)|pods|containers)\b.*", "ps --all", "`ps` lists pods and containers"),
    Rewrite(r"^get (nodes?|no|hosts?|peers?)\b.*", "status", "`status` lists the hosts"),
    Rewrite(r"^get (netpol|networkpolic|polic)\w*\b.*", "policy list", "`policy` lists the policies"),
    Rewrite(r"^get (route|device)s?\b.*", r"\1 list", r"`\1` lists the \1s"),
    Rewrite(r"^(config|options|set (ls|list|show|get))$", "set", "`set` alone lists the options"),
    Rewrite(r"^(config )?unset(?= )", "set --unset", "`set` also removes options"),
    Rewrite(r"^config set(?= )", "set", "`set` stores options"),
    Rewrite(
        rf"^(?:describe|inspect)(?: pod| node| container)? ({_NAME})$",
        r"why \1",
        "`why` says where something runs, and how this host reaches it",
    ),
    Rewrite(r"^diff(?= )", "apply --dry-run", "`apply` shows the difference"),
    Rewrite(r" (-o|--output|--format)[= ]?json(?= |$)", " --json", "`--json` prints JSON"),
    Rewrite(r" (-o|--output)[= ]?(wide|yaml)(?= |$)", "", "the output is text, or JSON with `--json`"),
)
_WEAVE_NET: Final = (
    Rewrite(r"^launch(-router)?(?= |$)", "up", "`launch` is called `up`"),
    Rewrite(r"^(setup|launch-\w+)\b.*", "up", "`up` sets up and starts everything"),
    Rewrite(r"^stop-\w+", "stop", "`stop` stops everything"),
    Rewrite(r"^prime\b", "status ipam", "`up` already waits until this host has addresses"),
    Rewrite(
        r"^(run|env|docker-\w+|proxy-\w+)\b.*", "docker run --network weavemesh IMAGE", "weavemesh is a Docker network"
    ),
    Rewrite(r"^(start|restart)\b.*", "attach CONTAINER", "start the container with its own engine, then attach it"),
    Rewrite(r"^(status dns|dns-lookup)\b.*", "ps --all", "names are listed with what runs in the mesh"),
    Rewrite(rf"^dns-add {_ADDRESS}.* -h (\S+)$", r"dns add \2 \1", "the name comes first"),
    Rewrite(r"^dns-(add|remove)\b.*", r"dns \1 NAME ADDRESS", r"`dns-\1` is called `dns \1`"),
    Rewrite(r"^(expose.*?) -h \S+", r"\1", "hosts have names, and `weavemesh dns add` gives them more"),
    Rewrite(r"^report (-f|--format)\b.*", "status --json", "there are no templates, but jq can read the JSON"),
    Rewrite(r"^reset --force\b", "reset", "`reset` never asks"),
    Rewrite(rf"^(rmpeer {_NAME}|expose {_ADDRESS}) [^-].*", r"\1", "this command takes one argument at a time"),
    Rewrite(r"^hide [^-].*", "hide", "`hide` removes the only address that `expose` can add"),
    Rewrite(rf"^attach {_ADDRESS} ({_NAME})$", r"attach \2 --address \1", "the container comes first"),
    Rewrite(
        rf"^(attach|detach)(?: --(?:without-dns|rewrite-hosts|no-multicast-route)| net:\S+| [\d.]+/\d+)+ ({_NAME})$",
        r"\1 \2",
        "the container is enough",
    ),
    Rewrite(
        rf"^((?:up|set)\b.*) --(?:password|secret){_VALUE}",
        r"\1",
        "the cluster secret is not an argument, but in the file /etc/weavemesh/secret",
    ),
    Rewrite(rf"^(up\b.*) --name{_VALUE}", r"\1", "a host's ID is a hash of its key, and `--nickname` sets its name"),
    Rewrite(r" --ipalloc-init[= ]consensus=(\d+)", r" --initial-peers \1", "`consensus` is called `--initial-peers`"),
    Rewrite(r" --ipalloc-init[= ]consensus\b", "", "hosts that name each other create the mesh together"),
    Rewrite(r" --ipalloc-init[= ]observer", " --observer", "`observer` is a separate option"),
    Rewrite(
        r" --ipalloc-init[= ]seed=\S*",
        "",
        "there is no seed: the hosts that you name create the mesh when more than half of them run",
    ),
    Rewrite(rf" --trusted-subnets{_VALUE}", "", "all traffic between hosts is encrypted"),
    Rewrite(rf"^(up\b.*) --(conn-limit|host|http-addr|status-addr){_VALUE}", r"\1", r"there is no `--\2`"),
    Rewrite(r" --(no-restart|resume|plugin)(=\S+)?(?= |$)", "", r"there is no `--\1`"),
    Rewrite(r" --proxy(=true|=false|(?= -|$))", "", "Docker needs no proxy"),
)
_ARGUMENTS: Final = (
    Rewrite(
        rf"^status (?!peer|conn|target|ipam|pod|multi|detail|json|help)({_NAME})$",
        r"why \1",
        "`status` shows the whole mesh, and `why` the path to one host or container",
    ),
    Rewrite(
        rf"^(netcheck|report|version) (?!json$|help$)({_NAME})$", r"\1 --on \2", "`--on` runs a command on another host"
    ),
    Rewrite(
        rf"^flows (?!follow|dropped|denied|json|help)({_NAME})(?= -|$)", r"flows --pod \1", "`--pod` selects a pod"
    ),
    Rewrite(rf"^(mirror {_NAME}) (?:to )?(?!stop$)({_NAME})$", r"\1 --to \2", "`--to` names the collector"),
    Rewrite(rf"^(route add {_NAME}) (?:gw )?({_NAME})$", r"\1 --via \2", "`--via` names the gateways"),
    Rewrite(r"^dns add (\S+)=(\S+)$", r"dns add \1 \2", "the name and the address are separate arguments"),
    Rewrite(r"^capture -i ", "capture ", "the first argument is the pod or container"),
    Rewrite(r"^(capture .*) -w (\S+)(.*)", r"\1\3 > \2", "the packets go to standard output"),
    Rewrite(rf"^(why {_NAME}) (?:to|->) ", r"\1 ", "the two ends follow each other directly"),
    Rewrite(r"^(why \S+(?: [^- ]\S*)?) (?:-p|--port)[= ]", r"\1 ", "the port is the last argument"),
    Rewrite(r"^(why .*) (tcp|udp|sctp)[ :](\d+)$", r"\1 \2/\3", r"a port is written like \2/\3"),
)
_MISREAD_ARGUMENTS: Final = (
    Rewrite(r"^(why|check) ((?:\S+ )?)http://([\w.-]+)(?:/\S*)?$", r"\1 \2\3:80", "a URL is not a name"),
    Rewrite(r"^(why|check) ((?:\S+ )?)https://([\w.-]+)(?:/\S*)?$", r"\1 \2\3:443", "a URL is not a name"),
    Rewrite(r"^(why|check) ((?:\S+ )?)\w+://([^/@ ]+:\d+)(?:/\S*)?$", r"\1 \2\3", "a URL is not a name"),
    Rewrite(
        r"^check ((?:[\w./-]+|\[\S+\])[: ]\d+)$",
        r"why \1",
        "`check` tests no ports, but `why` says whether one is allowed",
    ),
    # A port alone means TCP, which cannot send to a multicast group.
    Rewrite(
        r"^(why \S+) (?:(2(?:2[4-9]|3\d)(?:\.\d+){3})|\[([fF]{2}\w\w:\S+)\]):(\d+)$",
        r"\1 \2\3 udp/\4",
        "the port is a separate argument",
    ),
    Rewrite(
        r"^(why(?: \S+)?) (?:([\w./-]+)|\[(\S+)\]):(\d+(?:/(?:tcp|udp|sctp))?)$",
        r"\1 \2\3 \4",
        "the port is a separate argument",
    ),
    Rewrite(
        r"^why (\S+) (\d+(?:/(?:tcp|udp|sctp))?|(?:tcp|udp|sctp)/\d+)$",
        r"why CLIENT \1 \2",
        "with a port, `why` needs both the client and the server",
    ),
    Rewrite(r"^dns add ([\d.]+) (\S*[a-z]\S*)$", r"dns add \2 \1", "the name comes first"),
    Rewrite(r"^(up|connect|forget) ([\w.:-]+),([\w.:-]+)$", r"\1 \2 \3", "spaces separate the hosts"),
    Rewrite(r"^(up\b(?: [^- ]\S*)*) (?=[a-z][a-z-]+=)", r"\1 --", "an option begins with two dashes"),
    Rewrite(r"^up mtu (\d+)$", r"up --mtu \1", "an option begins with two dashes"),
)
"""The parser accepts these lines, but the commands cannot use the arguments."""
_COMPOSE: Final = (
    Rewrite(r"^compose (up(?: .*)?)$", "compose", rf"{_ONLY_PREPARES}, which `docker compose \1` then starts"),
    # With -f, Compose would ignore the override file. `weavemesh compose` prints the options that include it.
    Rewrite(rf"^(compose{_COMPOSE_OPTIONS}) up( .*)?$", r"\1", f"{_ONLY_PREPARES}, and Docker Compose then starts it"),
    Rewrite(
        rf"^(?=compose{_COMPOSE_OPTIONS} (down|ps|ls|stop|start|restart|pull|logs -\S+)( |$))",
        "docker ",
        _ONLY_PREPARES,
    ),
)
"""The parser takes Compose's commands for services. These rules omit `build` and `config`, which can be services."""

_NO_PUBLISHING: Final = Advice(
    r"^expose (\S+ )?(\S+:)?\d+(/tcp|/udp)?$",
    "`expose` gives this host another address, and publishes no port; inside the mesh, none needs publishing",
    "to publish a port outside the mesh, use `docker run -p`, or `ports` in Compose",
)
_NO_WIREGUARD_FILES: Final = Advice(
    r"^(up|down) \S*/\S*\.conf$|^(genkey|pubkey|genpsk|setconf|syncconf|showconf|save|strip)\b",
    "the agent makes its own WireGuard keys and configuration",
    "run `weavemesh up --init` on the first host, or `weavemesh device add NAME` for a file for the WireGuard app",
)
_ADVICE: Final = (
    _NO_PUBLISHING,
    _NO_WIREGUARD_FILES,
    Advice(
        r"(?<!--invitation) INVITATION\b",
        "an invitation is only for joining a mesh",
        "on the new host, type `weavemesh up --invitation INVITATION`",
    ),
    Advice(
        r"^compose\b.* (up|down|logs|build|config|exec|run|-d|--detach)( |$)",
        _ONLY_PREPARES,
        "run `weavemesh compose` once, and then use `docker compose` as usual",
    ),
    Advice(
        r"^((node|host|peer)s? (rm|remove|delete)|rm|remove|delete( node)?) [^-]",
        "the command depends on what you remove",
        "use `weavemesh rmpeer HOST` for a host that is gone, `weavemesh down --leave` on one that still runs, "
        "or `weavemesh detach CONTAINER`",
    ),
    Advice(
        r"^(policy )?delete (-f|--filename)",
        "policies are not deleted by file",
        "remove them from the mesh file and run `weavemesh apply FILE`, or for one from `policy apply`, "
        "run `weavemesh policy delete NAME`",
    ),
    Advice(
        r"^(stop|down|reset|uninstall) (?!help$|leave$)\w",
        "this command acts on this host's agent, and takes no name",
        "select another host with `--on HOST`, or stop a container with `docker stop NAME`",
    ),
    Advice(
        r"^(logout|disconnect)$",
        "there is no login",
        "`weavemesh down` disconnects this host, and `weavemesh down --leave` removes it from the mesh",
    ),
    Advice(
        r"^(up|set)\b.* --advertise-routes\b",
        "hosts do not announce routes",
        "name the gateway under `routes` in the mesh file, or run `weavemesh route add NETWORK --via HOST --on all`",
    ),
    Advice(
        r"^(up|set)\b.* --accept-routes\b",
        "every host uses the routes of the mesh file",
        "leave this option out; `weavemesh route list` shows the routes",
    ),
    Advice(
        r"^(up|set)\b.* --(accept|disable)-dns\b",
        "the agent resolves mesh names unless `--no-dns` is set",
        "leave this option out, and see `weavemesh help dns`",
    ),
    Advice(
        r"^exit-node\b| --(advertise-)?exit-node\b",
        "only laptops and phones can use a host as an exit node",
        "on that host, run `weavemesh device add NAME --internet`",
    ),
    Advice(
        r"^(exec|ssh)\b",
        "weavemesh runs no programs on hosts or in containers",
        "use ssh or `docker exec`; `weavemesh --on HOST status` asks another host's agent",
    ),
    Advice(
        r"^(update|upgrade)\b",
        "weavemesh does not upgrade itself",
        "install the new release the same way as this one, and see `weavemesh help upgrade`",
    ),
    Advice(
        r"^(install|service install)\b",
        "weavemesh is already installed",
        "`weavemesh up --enable` starts it at each boot, and `weavemesh cni install` installs the CNI plugin",
    ),
    Advice(r"^manifest apply\b", "`manifest` only prints", "run `weavemesh manifest | kubectl apply -f -`"),
    Advice(r"^ui (-p |--port[= ])?\d+$", "`ui` chooses a free port", "run `weavemesh ui`, and open the URL it prints"),
    Advice(r"^(get|config)\b", "there is no such command", "`weavemesh set` lists this host's options"),
)


def translate(words: Sequence[str], *, was_parsed: bool = False) -> Translation | Advice:
    """Apply every matching rule to a command line. The translation has no reasons if no rule matches.

    `was_parsed` says that the parser accepted the line, and the command then failed. The real cause may then be
    unrelated, so only the rules for lines that can never work apply.

    >>> translate(["launch", "host1", "--ipalloc-init", "consensus=3"]).words
    ['up', 'host1', '--initial-peers', '3']
    """
    rewrites: Sequence[Rewrite] = (*_COMPOSE, *_MISREAD_ARGUMENTS)
    advice: Sequence[Advice] = (_NO_PUBLISHING, _NO_WIREGUARD_FILES)
    if not was_parsed:
        rewrites = (*_SYSTEMD, *_VPNS, *_WEAVE_NET, *_DOCKER_AND_KUBECTL, *_ARGUMENTS, *rewrites)
        advice = _ADVICE
    # Replace whitespace inside arguments, such as a password, so that each argument remains a single word.
    line = " ".join(re.sub(r"\s", "\0", word) for word in words)
    reasons = []
    for rule in rewrites:
        if match := re.search(rule.pattern, line):
            line = line[: match.start()] + match.expand(rule.replacement) + line[match.end() :]
            reasons.append(match.expand(rule.reason).replace("\0", " "))
    for answer in advice:
        if re.search(answer.pattern, line):
            return answer
    return Translation([word.replace("\0", " ") for word in line.split()], reasons)
