"""Suggests the weavemesh equivalent of a Weave Net command.

`weavemesh.config.weavenet` translates Weave Net's environment variables.
"""

import re
import shlex
from collections.abc import Sequence
from typing import Final

_VALUE: Final = r"[= ]\S+"
_ADDRESS: Final = r"(?:ip:)?(\d+\.\d+\.\d+\.\d+)(?:/\d+)?"
_REPLACEMENTS: Final = (
    (r"^join (wmi1-.*)", "up --invitation INVITATION", "`up` joins a mesh"),
    (r"^join(?= |$)", "up", "`up` joins a mesh, with a host's name or with the line of `weavemesh invite`"),
    (r"^init(?= |$)", "up --init", "`up` creates a mesh"),
    (r"^leave\b.*", "down --leave", "`down` leaves the mesh"),
    (r"^ping(?= |$)", "check", "`check` sends test packets"),
    (r"^(peers|hosts|nodes)\b.*", "status", "`status` lists the hosts"),
    (r"^logs?\b.*", "journalctl -u weavemesh", "the log is in /run/weavemesh/agent.log, or else in the journal"),
    (r"^start$", "up", "`up` starts the agent"),
    (r"^restart$", "stop && weavemesh up", "a restart takes two commands, and `up` needs its options again"),
    (r"^launch(-router)?(?= |$)", "up", "`launch` is called `up`"),
    (r"^(setup|launch-\w+)\b.*", "up", "`up` sets up and starts everything"),
    (r"^stop-\w+", "stop", "`stop` stops everything"),
    (r"^prime\b", "status ipam", "`up` already waits until this host has addresses"),
    (
        r"^(run|env|config|docker-\w+|proxy-\w+)\b.*",
        "docker run --network weavemesh IMAGE",
        "weavemesh is a Docker network",
    ),
    (r"^(start|restart)\b.*", "attach CONTAINER", "start the container with its own engine, then attach it"),
    (r"^(status dns|dns-lookup)\b.*", "ps --all", "names are listed with what runs in the mesh"),
    (rf"^dns-add {_ADDRESS}.* -h (\S+)$", r"dns add \2 \1", "the name comes first"),
    (r"^dns-(add|remove)\b.*", r"dns \1 NAME ADDRESS", r"`dns-\1` is called `dns \1`"),
    (r"^(expose.*?) -h \S+", r"\1", "hosts have names, and `weavemesh dns add` gives them more"),
    (r"^report (-f|--format)\b.*", "status --json", "there are no templates, but programs like jq can read the JSON"),
    (r"^reset --force\b", "reset", "`reset` never asks"),
    (r"^(rmpeer|expose) ([^- ]\S*) [^-].*", r"\1 \2", r"`\1` takes one argument at a time"),
    (r"^hide [^-].*", "hide", "`hide` removes the only address that `expose` can add"),
    (rf"^attach {_ADDRESS} ([^- ]\S*)$", r"attach \2 --address \1", "the container comes first"),
    (
        r"^(attach|detach)(?: --(?:without-dns|rewrite-hosts|no-multicast-route)| net:\S+| [\d.]+/\d+)+ ([^- ]\S*)$",
        r"\1 \2",
        "the container is enough",
    ),
    (rf" --password{_VALUE}", "", "the cluster secret is in a file, which `weavemesh secret --write` creates"),
    (rf"^(up\b.*) --name{_VALUE}", r"\1", "a host's ID is a hash of its key, and `--nickname` sets its name"),
    (r" --ipalloc-init[= ]consensus=(\d+)", r" --initial-peers \1", "`consensus` is called `--initial-peers`"),
    (r" --ipalloc-init[= ]consensus\b", "", "hosts that name each other create the mesh together"),
    (r" --ipalloc-init[= ]observer", " --observer", "`observer` is an option of its own"),
    (
        r" --ipalloc-init[= ]seed=\S*",
        "",
        "there is no seed: the hosts that you name create the mesh when more than half of them run",
    ),
    (rf" --trusted-subnets{_VALUE}", "", "all traffic between hosts is encrypted"),
    (rf" --(conn-limit|host|http-addr|status-addr){_VALUE}", "", r"there is no `--\1`"),
    (r" --(no-restart|resume|plugin|proxy)(=\S+)?(?= |$)", "", r"there is no `--\1`"),
)
"""Rules that translate a Weave Net command line to weavemesh, as (pattern, replacement, reason). Every matching rule is
applied, in this order.
"""


def counterpart(arguments: Sequence[str]) -> tuple[str, str] | None:
    """Return the equivalent command and an explanation, or None if no rule for Weave Net or a similar tool matches.

    >>> counterpart(["launch", "host1", "--ipalloc-init", "consensus=3"])
    ('weavemesh up host1 --initial-peers 3', '`launch` is called `up`, and `consensus` is called `--initial-peers`')
    """
    # Replace whitespace inside arguments, such as a password, so that each argument remains a single word.
    line = " ".join(re.sub(r"\s", "\0", argument) for argument in arguments)
    reasons = []
    for pattern, replacement, reason in _REPLACEMENTS:
        if match := re.search(pattern, line):
            line = line[: match.start()] + match.expand(replacement) + line[match.end() :]
            reasons.append(match.expand(reason))
    line = " ".join(word if word == "&&" else shlex.quote(word.replace("\0", " ")) for word in line.split())
    command = line if line.startswith(("docker ", "journalctl ")) else f"weavemesh {line}"
    return (command, ", and ".join(reasons)) if reasons else None
