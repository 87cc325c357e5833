"""Both `apply` commands refuse the mistakes that leave access open, and say what to write. Stored policies stay."""

import re
from ipaddress import IPv4Address

import pytest
import yaml
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.cli.mesh_file_host import KEY, RING_ID, MeshFileHost
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.mesh.directory.model import DEVICE_LABEL, PROJECT_LABEL, SERVICE_LABEL, SERVICES_LABEL, Entry
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.policy.bare_words import unprotected
from weavemesh.policy.formats.read import read

RUNNING = {
    "db": {"app": "db"},
    "plain": {},
    "laptop": {DEVICE_LABEL: "true", "owner": "ann"},
    "shop-cache-1": {PROJECT_LABEL: "shop", SERVICE_LABEL: "cache", SERVICES_LABEL: "cache,queue"},
    "wiki-7": {"app": "wiki", "proxy": "", "path": "/*"},
    "proxy": {"app": "proxy"},
}
PRIVATE = '"!10.0.0.0/8", "!172.16.0.0/12", "!192.168.0.0/16"'
HARMLESS = [f"a{number}" for number in range(30)]


def short(subject="app=db", *, peers="app=web", direction="in"):
    rule = f"{{{'from' if direction == 'in' else 'to'}: {peers}}}"
    return f"policies:\n  first: {{for: any, in: none}}\n  db: {{for: {subject}, {direction}: [{rule}]}}\n"


def out(peers):
    return short(peers=peers, direction="out")


def manifest(spec, kind="NetworkPolicy"):
    return f"kind: {kind}\nmetadata: {{name: db}}\nspec: {{{spec}}}\n"


def denying(networks):
    rule = f"{{action: Deny, to: [{{networks: [{networks}]}}]}}"
    return manifest(
        f"tier: Admin, priority: 1, subject: {{namespaces: {{}}}}, egress: [{rule}]", "ClusterNetworkPolicy"
    )


REFUSED = {
    short("db"): "write `for: app=db`",
    short("DB"): "write `for: app=db`",
    short("db.mesh.internal"): "write `for: app=db`",
    short("db.n2"): "write `for: app=db`",
    short("postgres"): "write `for: app=db`",
    short("10.40.0.1"): "write `for: app=db`",
    short("plain"): "give it the label app=plain, and write `for: app=plain`",
    short("wiki"): "write `for: app=wiki`",
    short("cache"): f"{SERVICE_LABEL}=cache",
    short("queue"): f"write `for: {SERVICE_LABEL}=queue`",
    short("later.mesh.internal"): "with a label from",
    short("10.40.0.0/24"): "with a label from",
    short("0123456789ab"): "with a label from",
    short("n2"): "for: host:n2",
    short("all"): "write `for: any`",
    short("Any"): "write `for: any`",
    short("none"): "with a label from",
    short('""'): "`for` has an empty value",
    short("app="): "fill in the value",
    short("app=*"): "fill in the value",
    short("app=$APP"): "fill in the value",
    short('"app=db,app=web"'): 'write `for: "app in (db, web)"`',
    short('"app=db,app=web,env=prod"'): 'write `for: "app in (db, web),env=prod"`',
    short('"app=web,db"'): 'write `for: "app in (db, web)"`',
    **{short(f'"app={value}"'): "write `app=db`" for value in ("db#the database", "db;", "'db'", "~db")},
    **{short(f'"{text}"'): "write `app in (db, web)`" for text in ("app in (db web)", "app=db|web", "app=db web")},
    **{short(text): "write `app=db`, or give it" for text in ("name=db", "container=db", "service=postgres")},
    short("name=plain"): "give it the label name=plain",
    short("host=n2"): "write `for: host:n2` in the mesh file for the host itself, or give that host's containers",
    short(peers="name!=db"): "write `app!=db`",
    short(peers="10.32.0.3/12"): "write 10.32.0.3/32 for one address, or 10.32.0.0/12 for the network",
    out('[any, "!2001:db8::7/64"]'): 'write "!2001:db8::7/128" for one address',
    manifest("ingress: [{from: [{ipBlock: {cidr: 10.32.0.3/12}}]}]"): "has host bits set",
    short(peers="[app=web, tcp/5432]"): "add `ports: tcp/5432` to the rule",
    short(peers="app!=tool}, {from: app!=web"): 'one rule with `from: "app!=tool,app!=web"`',
    short(peers="any}, {from: app!=web"): 'one rule with `from: "app!=web"`',
    short(peers="[app!=tool, app!=web]"): 'write "app!=tool,app!=web" as one item',
    short(peers='[app=web, app=api, "!test"]'): 'write "app=web,!test" and "app=api,!test"',
    short(peers='[any, "!db"]'): 'write `from: "app!=db"` alone',
    short(peers='[10.32.0.0/24, "!test"]'): "or except their addresses",
    short("weavemesh.io/cluster=east"): "containers have no namespace or cluster",
    short(peers="laptop"): "write `from: owner=ann`",
    short(peers="[app=web, db]"): "write `app=db` in its place",
    short(peers='"!db"'): "write `from: app!=db`",
    short(peers="N2"): "write `from: host:n2`",
    short(peers="everyone"): "write `from: any`",
    short(peers="none"): "write `in: none`",
    short(peers='""'): "`from` has an empty value",
    short(peers='[app=web, ""]'): "`from` has an empty value",
    short(peers="[]"): "`from` is an empty list",
    short(peers='{namespace: shop, labels: ""}'): "matches every pod",
    short(peers="app!="): "fill in the value",
    short(peers='[app=web, "!test"]'): 'write "app=web,!test" as one item',
    short(peers='[any, "!test"]'): 'write `from: "!test"` alone',
    short(peers="[any, app!=tool]"): "excepts nothing",
    short(peers='[any, "!app=tool"]'): "write `from: app!=tool` alone",
    short(peers='[any, "-10.0.0.0/8 "]'): "write",
    short(peers='[0.0.0.0/0, "!test"]'): "excepts nothing",
    out(f"[any, {PRIVATE}]"): 'add "!fc00::/7" to that list',
    out(f'[any, {PRIVATE}, "!169.254.0.0/16", "!fc00::/7"]'): 'add "!fe80::/10" to that list',
    out('[any, "!192.168.1.0/24"]'): 'add "!fc00::/7"',
    out('[any, "!100.64.0.0/10"]'): 'add "!fc00::/7"',
    out('[any, "!169.254.169.254"]'): 'add "!fc00::/7"',
    out(f'[0.0.0.0/0, {PRIVATE}]}}, {{to: "::/0"'): 'add "!fc00::/7" to the list with ::/0',
    out('[any, "!fd00::/8"]'): 'add "!10.32.0.0/12"',
    manifest("ingress: [{from: []}]"): "remove `from` to allow every source",
    manifest("ingress: [{from: }]"): "remove `from` to allow every source",
    manifest("ingress: [{ports: []}]"): "remove `ports`",
    manifest("ingress: [{from: [{podSelector: {matchLabels: }}]}]"): "write `matchLabels: {}`",
    manifest("podSelector: {matchLabels: {app: }}"): "fill in the value",
    manifest("egress: []"): "write `policyTypes: [Ingress, Egress]`",
    manifest("policyTypes: [Ingress], egress: [{ports: [{port: 53}]}]"): "`egress` has no effect",
    denying("10.0.0.0/8"): 'add "fc00::/7" to its `networks`',
    denying("224.0.0.0/4"): "denies nothing",
}
SOUND = [
    *map(short, ("any", "app=later", "proxy", "proxy=", "path=/*", "com.example.backup", '"app,app!=web"')),
    short("weavemesh.io/network.default"),
    *map(short, ("name=later", "role=db", "owner=O'Brien", '"color=#fff"')),
    *(short(peers=peers) for peers in ('"app=web,!test"', '"!test"', '"app!=tool,app!=web"', "10.32.0.3/32")),
    short(peers="app!=tool, ports: tcp/80}, {from: app!=web"),
    short(peers="app!=tool}, {from: env!=test"),
    *(short(peers=peers) for peers in ('"app=web,!proxy"', "[any, app=web]", '["app!=test", 198.51.100.0/24]')),
    short(peers=f'[any, {PRIVATE}, "!169.254.0.0/16", "!fc00::/7"]'),
    out(f'[any, {PRIVATE}, "!169.254.0.0/16", "!fc00::/7", "!fe80::/10"]'),
    out(f"[0.0.0.0/0, {PRIVATE}]"),
    out('[any, "!198.51.100.0/24", domain:example.org]'),
    manifest("podSelector: {}, ingress: [{}]"),
    manifest("podSelector: {matchLabels: {app: db}, matchExpressions: []}, policyTypes: [Ingress], egress: []"),
    manifest("podSelector: {matchExpressions: [{key: db, operator: Exists}]}"),
]


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = MeshFileHost(tmp_path, monkeypatch)
    common = {"kind": "container", "namespace": "", "ports": (), "peer": sample.B, "nickname": "n2"}
    for number, (name, labels) in enumerate(RUNNING.items(), start=1):
        host.names.append(NameStatus(name=name, labels=labels, addresses=(f"10.40.0.{number}",), **common))
    host.aliases = {"postgres": ("10.40.0.1",), "cache": ("10.40.0.4",)}
    return host


def apply(host, text, command="apply --yes"):
    path = host.key_file.with_name("mesh.yaml")
    path.write_text(text)
    return host.run(*command.split(), str(path))


@pytest.mark.parametrize("text", REFUSED, ids=lambda text: text.splitlines()[-1])
def test_a_mistake_is_refused_with_what_to_write(host, capsys, text):
    assert apply(host, text) == 1
    assert REFUSED[text] in " ".join(capsys.readouterr().err.split())
    assert not host.submitted


@pytest.mark.parametrize("command", ["apply --dry-run", "apply --json", "policy apply", "policy apply --json"])
def test_each_way_to_apply_refuses_it_and_names_the_line(host, capsys, command):
    assert apply(host, short("db", peers="all"), command) == 1
    assert re.search(
        r"mesh.yaml: line 3: `policies.db`: .*`for: app=db`.* first of 2",
        " ".join("".join(capsys.readouterr()).split()),
    )
    assert not host.submitted


@pytest.mark.parametrize("text", SOUND, ids=lambda text: text.splitlines()[-1])
def test_a_sound_policy_is_applied_without_a_warning(host, capsys, monkeypatch, text):
    # Many of these containers have yet to start, which has a warning and tests of its own.
    monkeypatch.setattr("weavemesh.cli.shared.policy_review.unmatched", lambda *_: ([], []))
    assert apply(host, text, "policy apply") == 0
    assert host.submitted and not capsys.readouterr().err


def test_a_label_whose_containers_have_not_started_is_applied_with_a_warning(host, capsys):
    assert apply(host, short("backup"), "policy apply") == 0
    assert "no container has yet" in " ".join(capsys.readouterr().err.split())


def start(host, name, **labels):
    host.names.append(replace(host.names[0], name=name, labels=labels, addresses=("10.40.0.99",)))


@pytest.mark.parametrize("text", [short(peers='"app=web,!test"'), short('"app=db,test"'), short("team=Data Science")])
@pytest.mark.parametrize(("name", "labels"), [("test", {"app": "scratch"}), ("other", {"env": "test"})])
def test_a_plausible_label_gets_only_a_warning_whatever_runs(host, capsys, text, name, labels):
    start(host, name, **labels)
    assert apply(host, text) == 0
    printed = capsys.readouterr().err
    assert "no container has" in " ".join(printed.split()) and "!=" not in printed


@pytest.mark.parametrize("command", ["apply --yes", "policy apply"])
@pytest.mark.parametrize(
    "text", [short("test"), short(peers='"!test"'), short("name=test"), short("proxy="), short("path=/*")]
)
def test_containers_that_start_or_stop_do_not_block_an_applied_policy(host, capsys, command, text):
    assert apply(host, text, command) == 0
    start(host, "test", app="scratch")
    host.names = [entry for entry in host.names if entry.name != "wiki-7"]
    capsys.readouterr()
    assert apply(host, text + "  more: {for: app=more, in: none}\n", command) == 0
    assert "warning: in the policy db" in " ".join(capsys.readouterr().err.split())
    assert apply(host, text.replace("  db:", "  new:"), command) == 1


def test_a_remedy_says_that_the_label_selects_more_than_the_name(host, capsys):
    start(host, "replica", app="db")
    assert apply(host, short(peers="replica")) == 1
    assert "`from: app=db`, which selects all 2 containers" in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize(
    ("peers", "words"),
    [
        (f'"name notin ({",".join(HARMLESS)},db)"', "not as a name"),
        (f'"!{",!".join(HARMLESS)},!db.mesh.internal"', "not as the name of db"),
    ],
    ids=["values", "words"],
)
def test_a_mistake_after_many_harmless_words_is_refused(host, capsys, peers, words):
    assert apply(host, short("app=wiki", peers=peers)) == 1
    assert words in " ".join(capsys.readouterr().err.split())


@pytest.mark.parametrize("other", ["any", "app=web"])
def test_a_remedy_never_leaves_out_some_of_many_exceptions(host, capsys, other):
    assert apply(host, short(peers=f"[{other}, {', '.join(f'env!={word}' for word in HARMLESS)}]")) == 1
    printed = " ".join(capsys.readouterr().err.split())
    assert "join all exceptions with commas" in printed and "env!=a1" not in printed


def test_signed_mistakes_are_still_read_and_shown(host, capsys):
    for text in REFUSED:
        document = yaml.safe_load(text.replace("{app: }", '{app: ""}'))
        assert read(document, is_mesh_file=True)
    document = yaml.safe_load('policies: {db: {for: db, in: [{from: ""}]}}')
    host.adopt(Revision.sign(KEY, Content(policies={"db": document}), number=6, ring_id=RING_ID, parent=None))
    assert host.run("apply", "--show") == 0
    assert yaml.safe_load(capsys.readouterr().out) == document


@pytest.mark.parametrize(
    ("subject", "elsewhere", "line"),
    [("db", {}, "for: app=db"), ("all", {}, "for: any"), ("db", {"db": ""}, None), ("backup", {}, None)],
)
def test_status_reports_a_name_that_apply_could_not_refuse(subject, elsewhere, line):
    own = Entry(IPv4Address("10.32.0.2"), "db", "container", labels={"app": "db"})
    other = Entry(IPv4Address("10.40.0.2"), "other", "container", labels=elsewhere)
    policies = read(yaml.safe_load(short(subject)), is_local=True)
    problems = unprotected(policies, [own], everything=lambda: [own, other])
    assert [problem.remedy.split("`")[1] for problem in problems] == [line] * bool(line)
