"""`weavemesh apply` says what a change opens and closes, names idle selectors, and asks before it cuts off its user."""

import io
import json
from ipaddress import IPv4Address

import pytest
import yaml
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.cli.mesh_file_host import KEY, RING_ID, MeshFileHost
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.policy.preview.requests import HostInventory, Inventory, Member

RUNNING = {
    sample.A: {"n1": None, "api": {"app": "api"}, "proxy": {"app": "proxy"}},
    sample.B: {"n2": None, "db": {"app": "db", "env": "prod"}, "wiki": {"app": "wiki"}},
    sample.C: {"n3": None, "ann": {DEVICE_LABEL: "true", "role": "admin"}},
}
N1, N2, ANN = "10.32.0.1", "10.32.1.1", "10.32.2.2"
FILE = """\
policies:
  db: {for: app=db, in: [{from: [app=api, app=wiki], ports: tcp/5432}]}
  wiki: {for: app=wiki, in: [{from: [app=proxy, role=admin], ports: tcp/80}]}
  proxy: {for: app=proxy, in: [{from: any, ports: tcp/443}]}
  api: {for: app=api, out: [{to: app=db}, {to: "domain:pay.example.com", ports: tcp/443}, {to: 192.0.2.0/24}]}
"""
SERVERS = '  servers: {for: "host:*", in: [{from: [role=admin, "host:*"], ports: tcp/22}]}\n'
TYPOS = {
    ("for: app=db", "for: app=bd"): "`app=bd` in db matches nothing that runs; the nearest label is `app=db`",
    ("[app=proxy", "[app=Proxy"): "the nearest label is `app=proxy`",
    ("role=admin", "laptop"): "`laptop` in wiki is read as a label",
    ("from: any", "from: internet"): "write `any` or a network",
    ("for: app=wiki", "for: ap=wiki"): "the nearest label is `app=wiki`",
    ("for: app=db", "for: role=db"): "the nearest label is `app=db`",
    ("role=admin", "role=admins"): "the nearest label is `role=admin`",
    ("role=admin", "app=ann"): "the nearest label is `role=admin`",
    ("[app=api, app=wiki]", '"app in (api, wkii)"'): "`app=wkii` in db matches nothing that runs; the nearest label",
    ("[app=proxy, role=admin]", '"app=proxy,role=admin"'): "`app=proxy,role=admin` in wiki matches nothing",
    ("from: any", "from: env!=prdo"): "`env!=prdo` in proxy excepts nothing that runs; the nearest label is `env=prod`",
    ("[app=api, app=wiki]", "{namespace: shop}"): "in db matches nothing",
    ("tcp/5432", "tcp/5423"): "closes db tcp/5432: from api, wiki",
    ("tcp/5432", "udp/5432"): "opens db udp/5432: from api, wiki",
    ("tcp/80", "tcp/80-800"): "opens wiki tcp/81-800: from proxy, ann",
    (", ports: tcp/5432", ""): "opens db all but tcp/5432: from api, wiki",
    ("pay.example", "pay.exmaple"): "closes domain:pay.example.com tcp/443: from api",
    ("192.0.2.0/24", "192.0.20.0/24"): "closes 192.0.2.0/24 all ports: from api",
    ("{to: app=db}", "{to: app=wiki}"): "closes db tcp/5432: from api",
    ("from: any", "from: 0.0.0.0/0"): "closes proxy tcp/443 over IPv6: from",
    ("for: app=db", "for: db"): "write `for: app=db`",
    ("for: app=db", "for: app:db"): "line 2",
    ("ports: tcp/80", "port: tcp/80"): "line 3",
    ("tcp/5432", "5432/tcp"): "is not a port",
}


class Terminal(io.StringIO):
    def isatty(self):
        return True


@pytest.fixture
def host(tmp_path, monkeypatch, capsys):
    host = MeshFileHost(tmp_path, monkeypatch)
    host.adopt(Revision.sign(KEY, Content(), number=6, ring_id=RING_ID, parent=None))
    hosts = []
    for number, (peer, running) in enumerate(RUNNING.items()):
        members = []
        for index, (name, labels) in enumerate(running.items(), start=1):
            address, kind = IPv4Address(f"10.32.{number}.{index}"), "host" if labels is None else "container"
            members.append(Member(int(address), name, kind, labels=labels or {}))
            fields = {"namespace": "", "ports": (), "peer": peer, "nickname": f"n{number + 1}"}
            addresses = str(address), f"fd12:3456:789a::{address}"
            host.names.append(NameStatus(name=name, kind=kind, labels=labels or {}, addresses=addresses, **fields))
        hosts.append(HostInventory(peer=peer, members=tuple(members)))
    host.inventory = Inventory(hosts=tuple(hosts))
    assert apply(host, FILE) == 0
    assert not capsys.readouterr().err
    host.submitted.clear()
    return host


def apply(host, text, *options, command="apply"):
    path = host.key_file.with_name("mesh.yaml")
    path.write_text(text)
    return host.run(*command.split(), str(path), *options)


def printed(capsys):
    return " ".join("".join(capsys.readouterr()).split())


def effects(capsys):
    return [line for line in capsys.readouterr().out.splitlines() if line.startswith(("opens", "closes", "and "))]


@pytest.mark.parametrize("typo", TYPOS, ids=lambda typo: typo[1])
def test_a_typing_mistake_is_refused_named_or_visible(host, capsys, typo):
    apply(host, FILE.replace(*typo), "--dry-run")
    assert TYPOS[typo] in printed(capsys)


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
@pytest.mark.parametrize("is_old_agent", [False, True])
def test_a_changed_port_gives_two_lines(host, capsys, options, is_old_agent):
    host.inventory = None if is_old_agent else host.inventory
    assert apply(host, FILE.replace("5432", "5433"), *options) == 0
    assert effects(capsys) == ["opens db tcp/5433: from api, wiki", "closes db tcp/5432: from api, wiki"]


def test_json_has_the_connections_and_the_selectors(host, capsys):
    assert apply(host, FILE.replace("[app=api,", "[app=aip,"), "--json") == 0
    preview = json.loads(capsys.readouterr().out)["preview"]
    servers, clients = ({"names": [name], "omitted": 0} for name in ("db", "api"))
    closed = {"effect": "closes", "servers": servers, "ports": ["tcp/5432"], "family": None, "clients": clients}
    assert preview["connections"] == [closed]
    assert preview["unmatched"] == [{"policy": "db", "selector": "app=aip", "nearest": "app=api"}]


def test_a_connection_needs_both_ends(host, capsys):
    assert apply(host, FILE.replace("[app=proxy,", "[app=api, app=proxy,")) == 0
    assert "no connection opens or closes" in printed(capsys)


def test_a_policy_for_hosts_opens_them_to_devices_and_closes_them_to_the_rest(host, capsys):
    assert apply(host, FILE + SERVERS, "--dry-run") == 0
    assert effects(capsys) == [
        "opens host:n1, host:n2, host:n3 tcp/22: from ann",
        "closes host:n1, host:n2, host:n3 all but tcp/22: from host:n1, host:n2, host:n3",
        "closes host:n1, host:n2, host:n3 all ports: from db, proxy, wiki",
    ]


@pytest.mark.parametrize("is_known", [True, False])
def test_a_local_policy_keeps_its_connections_open(host, capsys, is_known):
    local = [yaml.safe_load("policies: {mine: {for: app=db, in: [{from: app=wiki}]}}")]
    first, second, third = host.inventory.hosts
    host.inventory = Inventory(hosts=(first, replace(second, policies=json.dumps(local) if is_known else None), third))
    host.change_peer(config=replace(host.peers[1].config, has_local_policies=True))
    assert apply(host, FILE.replace("[app=api, app=wiki]", "app=db"), "--dry-run") == 0
    lines = capsys.readouterr().out
    assert f"closes db tcp/5432: from api{'' if is_known else ', wiki'}\n" in lines
    assert ("leaves out the local policies of" in lines) != is_known


def test_long_lists_are_counted(host, capsys):
    many = [Member(int(IPv4Address("10.33.0.0")) + n, f"c{n:02}", "container", labels={"n": f"{n}"}) for n in range(60)]
    host.inventory = Inventory(hosts=(HostInventory(peer=sample.A, members=tuple(many)),))
    policies = "".join(f"  p{n}: {{for: n={n}, in: [{{from: n={n + 1}}}, {{from: x={n}}}]}}\n" for n in range(30))
    assert apply(host, "policies:\n" + policies, "--dry-run") == 0
    out, err = capsys.readouterr()
    assert "closes c00 all ports: from all containers (but c00 and c01), addresses outside the mesh\n" in out
    assert "and 18 more that close" in out
    assert "10 more selectors match nothing" in " ".join(err.split())


def test_a_selector_gets_one_warning_and_no_far_fetched_label(host, capsys):
    assert apply(host, FILE.replace("from: [", "from: [role=family, "), "--dry-run") == 0
    warnings = " ".join(capsys.readouterr().err.split())
    assert warnings.count("warning:") == 1 and "`role=family` in db, wiki matches" in warnings
    assert "nearest" not in warnings


def test_the_ports_precede_names_of_several_words(host, capsys):
    assert apply(host, FILE + "  quiet: {for: app=wiki, out: [{to: 192.0.2.0/24}, {to: 10.0.0.0/8}]}\n") == 0
    assert "closes all ports to the rest of the private networks, the " in printed(capsys)


def test_published_ports_are_not_said_to_close(host, capsys):
    closed = FILE.replace("[{from: any, ports: tcp/443}]", "none")
    for text, is_said in ((closed, True), (FILE + SERVERS, True), (FILE.replace("5432", "5433"), False)):
        assert apply(host, text, "--dry-run") == 0
        assert ("ports that Docker publishes (-p) stay open" in printed(capsys)) == is_said


def test_a_gateway_that_loses_its_protection_opens_at_its_routed_address(host, capsys):
    routes = "routes: {172.20.0.0/24: [n2]}\n"
    host.change(gateways={"n2": sample.B})
    assert apply(host, FILE + SERVERS + routes) == 0
    assert "the gateway" not in printed(capsys)
    assert apply(host, FILE + routes, "--dry-run") == 0
    assert "the gateway n2 any more, so this opens all ports at its own address in 172.20.0.0/24" in printed(capsys)


def test_too_much_work_is_counted_and_stops_nothing(host, capsys, monkeypatch):
    monkeypatch.setattr("weavemesh.policy.preview.comparison.STEPS_MAX", 0)
    assert apply(host, FILE.replace("5432", "5433")) == 0
    assert "servers were not compared" in printed(capsys)


def test_policy_apply_names_selectors_too(host, capsys):
    assert apply(host, FILE.replace("for: app=db", "for: app=bd"), command="policy apply") == 0
    assert "the nearest label is `app=db`" in printed(capsys)


def test_a_dry_run_makes_the_checks_of_a_real_one(host, capsys):
    text = "policies: {}\nnames: {wiki.example.com: wkii, db.example.com: db}\n"
    host.key_file.rename(hidden := host.key_file.with_name("hidden"))
    assert apply(host, text, "--dry-run") == 0
    warnings = capsys.readouterr().err
    assert "this removes policy/db" in " ".join(warnings.split()) and warnings.count("has no address") == 1
    assert apply(host, text, "--yes", "--key", str(hidden)) == 0
    assert capsys.readouterr().err == warnings
    host.ipam = replace(host.ipam, ring_id=None)
    assert apply(host, FILE, "--dry-run") == 1
    assert "has not joined" in printed(capsys)


def at_terminal(host, monkeypatch, text, *options, answer="no\n"):
    """Return whether the command has asked, and all that it has said."""
    with monkeypatch.context() as patch:
        patch.setattr("sys.stderr", errors := Terminal())
        patch.setattr("io.StringIO", Terminal)
        host.key_file.with_name("mesh.yaml").write_text(text)
        status = host.run("apply", str(host.key_file.with_name("mesh.yaml")), *options, answer=answer)
    said = " ".join(errors.getvalue().split())
    assert (status == 0) == bool(host.submitted) == ("go on?" not in said or answer == "yes\n")
    return "go on?" in said, said


NO_ADMINS, NO_HOSTS = SERVERS.replace("role=admin, ", ""), SERVERS.replace(', "host:*"]', "]")


@pytest.mark.parametrize(
    ("own_address", "session", "servers", "words"),
    [
        (N1, f"{ANN} 50000 {N1} 22", NO_ADMINS, "you are logged in from ann to host:n1 at tcp/22"),
        (N1, f"fd12:3456:789a::{N2} 50000 fd12:3456:789a::{N1} 22", NO_HOSTS, "logged in from host:n2"),
        (None, f"{ANN} 50000 {N1} 22", SERVERS.replace("22", "2222"), "logged in from ann"),
        (ANN, None, NO_ADMINS, "this machine is ann, which would lose ssh through the mesh to host:n1"),
        (ANN, None, SERVERS + "  quiet: {for: role=admin, out: none}\n", "would reach nothing in the mesh"),
        (N1, None, NO_HOSTS, "this machine is host:n1, which would lose ssh"),
        (N1, f"198.51.100.7 50000 {N1} 22", NO_ADMINS, None),
        (N1, "198.51.100.7 50000 203.0.113.1 22", NO_ADMINS, None),
        (ANN, f"{ANN} 50000 {N1} 22", NO_HOSTS, None),
        (None, "nonsense", NO_ADMINS, None),
    ],
)
def test_a_terminal_asks_before_a_lockout(host, monkeypatch, own_address, session, servers, words):
    assert apply(host, FILE + SERVERS) == 0
    host.submitted.clear()
    host.own_address = own_address
    if own_address == N1:
        host.own_session = session
    else:
        host.inventory = replace(host.inventory, ssh_sessions=(session,) if session else ())
    has_asked, said = at_terminal(host, monkeypatch, FILE + servers)
    assert has_asked == bool(words)
    assert not words or (words in said and "closes " in said)


@pytest.mark.parametrize("consent", ["script", "--yes", "yes"])
def test_a_lockout_is_applied_by_a_script_or_with_consent(host, monkeypatch, capsys, consent):
    host.own_address = N1
    if consent == "script":
        assert apply(host, FILE + NO_HOSTS) == 0
        said = printed(capsys)
    else:
        _, said = at_terminal(host, monkeypatch, FILE + NO_HOSTS, *["--yes"][: consent == "--yes"], answer="yes\n")
    assert host.submitted and "would lose ssh" in said and ("go on?" in said) == (consent == "yes")
