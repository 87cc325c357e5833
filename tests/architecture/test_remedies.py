"""Messages and help texts name only commands that exist, work on nodes, and advise nothing drastic too early."""

import ast
import re
from pathlib import Path

import click
import pytest

from tests.unit.weavemesh.cli.commands import CONTEXTS, parse
from weavemesh.base import node_remedies
from weavemesh.cli.commands import HOST_COMMANDS
from weavemesh.cli.help import all_codes, on_node
from weavemesh.config.options import FLAGS

PROJECT = Path(__file__).resolve().parents[2]
MODULES = sorted(path for package in ("gossip", "ipam_crdt", "weavemesh") for path in (PROJECT / package).rglob("*.py"))
VARIABLE = "VALUE"
"""Replaces each expression of an f-string."""

PASSING = {
    *("not-ready", "no-ring", "no-free-address", "owner-unreachable", "block-disputed", "route-missing"),
    *("peer-unreachable", "target-unreachable", "no-route-to-host", "no-tunnel", "tunnel-device-down", "wrong-clock"),
    *("sends-too-much", "packets-dropped", "revision-behind", "revision-missing", "docker-unreachable"),
    "limit-reached",
}
"""The codes that a healthy host can report while it is overloaded or briefly cut off."""
DRASTIC = re.compile(r"weavemesh (reset|secret|expel)|--init\b|--initial-peers|--no-resume|(new|cluster) secret")


def texts_of(source):
    """Yield each string and f-string that is not a docstring."""
    nodes = [*ast.walk(ast.parse(source))]
    skipped = {node.value for node in nodes if isinstance(node, ast.Expr)}
    skipped |= {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    for node in nodes:
        match node:
            case ast.JoinedStr(values=parts) if node not in skipped:
                yield "".join(part.value if isinstance(part, ast.Constant) else VARIABLE for part in parts)
            case ast.Constant(value=str(text)) if node not in skipped:
                yield text


TEXTS = [(path.relative_to(PROJECT), text) for path in MODULES for text in texts_of(path.read_text())]


def usage_error(line):
    """Return why the command line refuses a line. A text may leave out arguments, and may use placeholders."""
    line = re.sub(r"^weavemesh (--on \S+) (.*)", r"weavemesh \2 \1", line).replace(" --help", "")
    line = line.replace(f" --{VARIABLE} {VARIABLE}", "").replace(f" set {VARIABLE}", " set")
    path = max((path for path in CONTEXTS if f"{line} ".startswith(f"{path} ")), key=len)
    rest = line.removeprefix(path).split()
    if isinstance(CONTEXTS[path].command, click.Group) and rest and not rest[0].startswith(("-", VARIABLE)):
        return f"no command {rest[0]}"
    try:
        parse(line)
    except click.MissingParameter:
        return None
    except click.BadParameter as error:
        return None if any(word.isupper() for word in rest) else error.format_message()
    except click.UsageError as error:
        return None if error.message == f"{rest[-1]} needs a value" else error.format_message()
    return None


def test_each_command_in_a_text_is_accepted_by_the_command_line():
    lines = {(path, line) for path, text in TEXTS for line in re.findall(r"`(?:sudo )?(weavemesh [^`|>&]*)", text)}
    assert len(lines) > 100
    assert not [f"{path}: {line}: {error}" for path, line in lines if (error := usage_error(line.strip()))]


@pytest.mark.parametrize(
    "line", ["restart", "status links", "route delete VALUE", "up --force", "--on all admin renew", "stop now"]
)
def test_each_kind_of_wrong_command_is_found(line):
    assert usage_error(f"weavemesh {line}")


def test_no_text_advises_up_without_a_host_after_a_reset():
    """That would create a second mesh."""
    assert not [f"{path}: {text}" for path, text in TEXTS if re.search(r"`weavemesh reset`.*`weavemesh up`", text)]


def test_no_text_calls_a_host_compromised():
    assert not [f"{path}: {text}" for path, text in TEXTS if re.search(r"is compromised[:,;.]", text)]


def test_help_for_a_passing_problem_advises_nothing_drastic():
    remedies = {code.name: code.remedy for code in all_codes()}
    assert not [name for name in PASSING if DRASTIC.search(remedies[name])]


WORK_IN_THE_POD = {"manifest", "kubernetes", "completion", "stdio", "attach", "detach", "dns-args", "expose", "hide"}
NEVER_ON_NODES = re.compile(
    r"weavemesh/(cli/|containers/(docker|compose)/|config/(weavenet|options|folders|codes)|linux/systemd|kube/manifest"
    r"|agent/(boot|background|systemd_service|cleanup)|access/invitations/|mesh/guard/"
    r"|credentials/admin_key|base/node_remedies)"
)
OPTIONS = "|".join(name.replace("_", "-") for name in FLAGS)
HOST_ADVICE = re.compile(
    rf"`weavemesh (--on \S+ )?(?!secret fingerprint)({'|'.join(set(HOST_COMMANDS) - WORK_IN_THE_POD)})[ `]"
    rf"|(with|without its|use|set|out|to|in|same|or) `?--({OPTIONS})(?![\w-])|systemctl \S+ weavemesh|options file"
)
NO_REMEDIES = re.compile(r"--policy observe|--admin\b|has no effect|compare them with")
"""These texts state what an option does."""
FOR_PLAIN_HOSTS = re.compile(
    "to keep them|up --invitation|rotate --forget|connect --replace|compose --help|admin show` prints|still dials"
    "|gives them to all hosts"
)
"""These texts answer a command that pods refuse, or concern only plain hosts."""
CODE_GIVEN_LATER = {
    "ipam_crdt/allocator.py": "HAS_LEFT",
    "ipam_crdt/electorate.py": "NO_RING",
    "ipam_crdt/findings.py": "OTHER_MESH",
    "weavemesh/agent/startup.py": "OTHER_RANGE",
    "weavemesh/mesh/control/transport/proxy.py": "PROXY_FAILED",
    "weavemesh/mesh/peers/clones.py": "COPIED_HOST",
}
"""The modules whose advice becomes a problem elsewhere, each with a code that it gets there."""


def test_each_command_for_hosts_works_in_the_pod_or_has_a_counterpart():
    assert set(HOST_COMMANDS) - WORK_IN_THE_POD == node_remedies.INSTEAD.keys()


def definitions(path):
    """Yield the source of each function, method and constant in a module."""
    for node in ast.parse(path.read_text()).body:
        yield from map(ast.unparse, node.body if isinstance(node, ast.ClassDef) else [node])


def test_advice_for_plain_hosts_gets_its_counterpart_on_a_node():
    adapted = [code.name.upper().replace("-", "_") for code in all_codes() if code.node_note or code.node_remedy]
    counterpart = re.compile("|".join([*adapted, "node_note|node_remedy|on_a_host|Kubernetes|DaemonSet|Helm"]))
    paths = {path for path, text in TEXTS if HOST_ADVICE.search(text) and not NEVER_ON_NODES.match(str(path))}
    advice = [
        (path, text, source)
        for path in paths
        for source in definitions(PROJECT / path)
        for text in texts_of(source)
        if HOST_ADVICE.search(text) and not NO_REMEDIES.search(text) and not FOR_PLAIN_HOSTS.search(text)
    ]
    assert len(advice) > 50
    assert not [
        f"{path}: {text}"
        for path, text, source in advice
        if not counterpart.search(source) and CODE_GIVEN_LATER.get(str(path)) not in adapted
    ]


def test_no_remedy_teaches_another_way_to_change_an_option_than_set():
    other_way = re.compile(rf"\b(re)?start(ing)? [^,;.]*with(out)? `?--({OPTIONS})\b|up --unset", re.IGNORECASE)
    assert not [f"{path}: {text}" for path, text in TEXTS if other_way.search(text) and "cli" not in path.parts]


def test_no_help_on_a_node_advises_what_a_note_cannot_repair():
    """Such a problem needs a `node_remedy`."""
    impossible = re.compile(r"`weavemesh reset`(?!.* there)|secret file|secret --write|pip install|/etc/weavemesh")
    assert not [code.name for code in all_codes() if impossible.search(on_node(code).remedy)]
