"""Messages and help texts name only commands that exist, work on nodes, and advise nothing drastic too early."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

from tests.toolkit import source_texts
from tests.toolkit.printed_commands import COMPUTED, commands_in, faults_in
from weavemesh.base import node_remedies
from weavemesh.base.problem import all_codes
from weavemesh.cli.commands import COMMANDS, HOST_COMMANDS
from weavemesh.cli.help import on_node
from weavemesh.config.options import FLAGS

PROJECT = Path(__file__).resolve().parents[2]
MODULES = sorted(path for package in ("gossip", "ipam_crdt", "weavemesh") for path in (PROJECT / package).rglob("*.py"))
COMMAND_NAMES = [name for section in COMMANDS.values() for name in section]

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
    nodes = [node for node in ast.walk(ast.parse(source)) if isinstance(node, (ast.Expr, ast.JoinedStr, ast.Constant))]
    skipped = {node.value for node in nodes if isinstance(node, ast.Expr)}
    skipped |= {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    for node in nodes:
        match node:
            case ast.JoinedStr(values=parts) if node not in skipped:
                yield "".join(part.value if isinstance(part, ast.Constant) else COMPUTED for part in parts)
            case ast.Constant(value=str(text)) if node not in skipped:
                yield text


@cache
def all_texts():
    return [(path.relative_to(PROJECT), text) for path in MODULES for text in texts_of(path.read_text())]


@cache
def assembled_texts():
    """The same texts, with the constants and variables in them replaced by their values."""
    paths = {path for path, text in all_texts() if "`" in text}
    return sorted({(path, text) for path in paths for text in source_texts.texts_of_module(path)})


def spelled_out(text):
    """Put a program before the commands that lack one, such as `status peers`, or whose program is computed."""
    text = re.sub(rf"`(?=({'|'.join(COMMAND_NAMES)}) [a-z-]|{COMPUTED} help )({COMPUTED} )?", "`weavemesh ", text)
    return text.replace(f"`{COMPUTED} -", "`iptables -").replace(f"`{COMPUTED} network ", "`docker network ")


@pytest.mark.slow
def test_each_command_in_a_text_is_accepted():
    texts = [(path, spelled_out(text)) for path, text in assembled_texts()]
    assert len({command for _, text in texts for command in commands_in(text)}) > 250
    assert not [f"{path}: {fault}" for path, text in texts for fault in faults_in(text)]


@pytest.mark.slow
def test_each_text_runs_a_known_program():
    """The other tests would overlook its command."""
    told = {(path, quoted) for path, text in assembled_texts() for quoted in re.findall(r"\b[Rr]un (`.+?`)", text)}
    unknown = [(path, quoted) for path, quoted in told if not commands_in(spelled_out(quoted))]
    assert not [(path, quoted) for path, quoted in unknown if quoted != f"`{COMPUTED}`"]


@pytest.mark.parametrize(
    "line",
    [
        *("weavemesh restart", "weavemesh status links", "weavemesh route delete VALUE", "weavemesh up --force"),
        *("weavemesh --on all admin renew", "weavemesh stop now", "sudo weavemesh route remove", "weavemesh set --mtu"),
        *("weavemesh set --unset range", "weavemesh set --unset range --port PORT", "weavemesh up --unset prot"),
        *("weavemesh set --datapath user", "weavemesh up HOST --ipalloc-range 10.32.0.1/12", "weavemesh flows --on"),
        *("weavemesh set --observer --initial-peers 3", "weavemesh stop && weavemesh start", "kubectl weavemesh up"),
        *("helm template CHART | weavemesh policy add -", "weavemesh forget [2001:db8::1]:6783"),
        *("nft add chain inet t c { policy drop; }; fi", "chmod 600 /etc/it's"),
    ],
)
def test_each_kind_of_wrong_command_is_found(line):
    assert faults_in(f"run `{line}`")


@pytest.mark.parametrize(
    "body",
    [
        'return f"run `{PROGRAM} restart`"',
        'return f"run `{cli.program.name} restart`"',
        'return "run `weavemesh " + "restart`"',
        'verb = "stop" if one else "restart"; return f"run `weavemesh {verb}`"',
        'line = shlex.join(["weavemesh", "route", "add", one, "--by", other]); return f"run `{line}`"',
        'lines = (f"weavemesh drop {one}" for one in other); return f"run `{GLUE.join(lines)}`"',
    ],
)
def test_a_wrong_command_is_found_if_it_is_built_from_parts(body):
    assert any(map(faults_in, source_texts.texts_of(f"def remedy(): {body}", {"PROGRAM": "weavemesh"})))


NEEDED_TO_START = re.compile(
    r"weavemesh set (--unset |--)?(port|interface|datapath|metrics-addr|force-weak-secret|ipalloc-range|VALUE)"
)
"""If one of these options is wrong, no agent runs."""


@pytest.mark.slow
def test_advice_to_set_an_option_of_a_running_agent_includes_the_restart():
    texts = [(path, NEEDED_TO_START.sub("", text)) for path, text in assembled_texts()]
    advice = [(path, text) for path, text in texts if "`weavemesh set --" in text and "cli" not in path.parts]
    assert len(advice) > 15
    assert not [f"{path}: {text}" for path, text in advice if not re.search("restart|`weavemesh (stop|up)", text)]


@pytest.mark.slow
def test_a_host_that_is_reset_is_told_to_join():
    """Without a host, the next `weavemesh up` would create a second mesh."""
    advice = [(path, text) for path, text in assembled_texts() if re.search("`weavemesh reset`.* new host", text)]
    assert len(advice) > 5
    assert not [f"{path}: {text}" for path, text in advice if "`weavemesh up HOST`" not in text]


@pytest.mark.slow
def test_no_text_advises_up_without_a_host_after_a_reset():
    """That would create a second mesh."""
    assert not [
        f"{path}: {text}" for path, text in all_texts() if re.search(r"`weavemesh reset`.*`weavemesh up`", text)
    ]


@pytest.mark.slow
def test_no_text_calls_a_host_compromised():
    assert not [f"{path}: {text}" for path, text in all_texts() if re.search(r"is compromised[:,;.]", text)]


def test_help_for_a_passing_problem_advises_nothing_drastic():
    remedies = {code.name: code.remedy for code in all_codes()}
    assert not [name for name in PASSING if DRASTIC.search(remedies[name])]


WORK_IN_THE_POD = {"manifest", "kubernetes", "completion", "stdio", "attach", "detach", "dns-args", "expose", "hide"}
NEVER_ON_NODES = re.compile(
    r"weavemesh/(cli/|containers/(docker|compose)/|config/(weavenet|options|folders|codes)|linux/systemd|kube/manifest"
    r"|agent/(boot|guard_units|background|systemd_service|cleanup)|access/invitations/|mesh/guard/"
    r"|agent/next_start|config/(last_start|option_change|resolution)|credentials/admin_key|base/node_remedies"
    r"|operations/status/container_dns|containers/podman/)"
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
    "|gives them to all hosts|put the policy into the mesh file"
    "|engine uses CNI"
)
"""These texts answer a command that pods refuse, or concern only plain hosts."""
CODE_GIVEN_LATER = {
    "ipam_crdt/allocator.py": "HAS_LEFT",
    "ipam_crdt/electorate.py": "NO_RING",
    "ipam_crdt/findings.py": "OTHER_MESH",
    "weavemesh/agent/startup.py": "OTHER_RANGE",
    "weavemesh/mesh/control/transport/proxy.py": "PROXY_FAILED",
    "weavemesh/mesh/peers/clones.py": "COPIED_HOST",
    "weavemesh/policy/copies.py": "POLICY_FROM_REMOVED",
}
"""The modules whose advice becomes a problem elsewhere, each with a code that it gets there."""


def test_each_command_for_hosts_works_in_the_pod_or_has_a_counterpart():
    assert set(HOST_COMMANDS) - WORK_IN_THE_POD == node_remedies.INSTEAD.keys()


def definitions(path):
    """Yield the source of each function, method and constant in a module."""
    for node in ast.parse(path.read_text()).body:
        yield from map(ast.unparse, node.body if isinstance(node, ast.ClassDef) else [node])


@pytest.mark.slow
def test_advice_for_plain_hosts_gets_its_counterpart_on_a_node():
    adapted = [code.name.upper().replace("-", "_") for code in all_codes() if code.node_note or code.node_remedy]
    counterpart = re.compile("|".join([*adapted, "node_note|node_remedy|on_a_host|Kubernetes|DaemonSet|Helm"]))
    paths = {path for path, text in all_texts() if HOST_ADVICE.search(text) and not NEVER_ON_NODES.match(str(path))}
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


@pytest.mark.slow
def test_no_remedy_teaches_another_way_to_change_an_option_than_set():
    other_way = re.compile(rf"\b(re)?start(ing)? [^,;.]*with(out)? `?--({OPTIONS})\b|up --unset", re.IGNORECASE)
    assert not [f"{path}: {text}" for path, text in all_texts() if other_way.search(text) and "cli" not in path.parts]


NEVER_OF_NODES = {
    *("boot-guard-failed", "domains-bypassed", "egress-bypassed", "expose-failed", "options-changed"),
    "resolver-outdated",
    "podman-not-followed",
}


def test_help_in_the_plugin_advises_only_its_commands_or_says_where_others_run():
    """`weavemesh manifest` installs the cluster, so it runs on the user's machine."""
    missing = re.compile(rf"`weavemesh (--on \S+ )?({'|'.join(set(HOST_COMMANDS) - {'manifest'})})[ `](?!.*plain host)")
    remedies = {code.name: on_node(code).remedy.partition("a plain host moves")[0] for code in all_codes()}
    assert {name for name, remedy in remedies.items() if missing.search(remedy)} <= NEVER_OF_NODES


def test_no_help_on_a_node_advises_what_a_note_cannot_repair():
    """Such a problem needs a `node_remedy`."""
    impossible = re.compile(r"`weavemesh reset`(?!.* there)|secret file|secret --write|pip install|/etc/weavemesh")
    assert not [code.name for code in all_codes() if impossible.search(on_node(code).remedy)]
