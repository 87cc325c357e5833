"""`weavemesh apply` signs only what the operator means, and asks before anything is lost."""

import json

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.cli.mesh_file_host import CONTENT, KEY, RING_ID, MeshFileHost
from weavemesh.access.admin.requests import CLAIMS
from weavemesh.access.admin.revision import Revision
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.admin import REVISION_CAP
from weavemesh.credentials.admin_key import AdminKey
from weavemesh.operations.status.requests import STATUS

DB = {"db": {"for": "app=db", "in": "none"}}
WEB = {"web": {"for": "app=web", "out": "none"}}
OFFICE = {"172.20.0.0/16": ["n2"]}
NOW_MS = 1_800_000_000_000


@pytest.fixture
def host(tmp_path, monkeypatch):
    monkeypatch.setattr("weavemesh.cli.apply.clock_ms", lambda: NOW_MS)
    host = MeshFileHost(tmp_path, monkeypatch)
    host.peers = [replace(peer, reachable=True) for peer in host.peers]
    host.change(gateways={"n2": sample.B})
    return host


def apply(host, *options, policies=DB | WEB, routes=OFFICE, answer=""):
    """Apply a file that, by default, only adds a policy."""
    path = host.key_file.with_name("mesh.json")
    path.write_text(json.dumps({"policies": policies, "routes": routes}))
    return host.run("apply", str(path), *options, answer=answer)


def test_the_next_revision_is_signed_for_this_mesh_and_builds_on_the_applied_one(host):
    parent = host.revision
    assert apply(host) == 0
    (revision,) = host.submitted
    assert revision.is_authentic()
    assert (revision.key, revision.number, revision.ring_id) == (KEY.public, NOW_MS, RING_ID)
    assert parent.tag in revision.ancestors
    assert revision.content().policies.keys() == {"db", "web"}


def test_a_dry_run_changes_nothing(host):
    assert apply(host, "--dry-run", "--yes", policies={}) == 0
    assert not host.submitted


@pytest.mark.parametrize("reason", ["conflict", "outdated", "partition", None])
def test_an_unchanged_file_is_signed_again_only_if_the_applied_revision_is_in_doubt(host, reason):
    if reason == "conflict":
        host.change_peer(config=replace(host.peers[1].config, has_conflict=True))
    elif reason == "outdated":
        host.change(is_current=False)
    elif reason == "partition":
        host.change_peer(reachable=False)
    assert apply(host, policies=DB) == 0
    assert bool(host.submitted) == (reason is not None)


def test_an_empty_file_removes_nothing(host):
    path = host.key_file.with_name("empty.yaml")
    path.touch()
    assert host.run("apply", str(path), "--yes") != 0
    assert not host.submitted


@pytest.mark.parametrize(
    ("options", "answer", "is_applied"),
    [((), "", False), ((), "\n", False), ((), "no\n", False), ((), "yes\n", True), (("--yes",), "", True)],
)
def test_a_policy_is_removed_only_with_the_consent_of_the_operator(host, options, answer, is_applied):
    status = apply(host, *options, policies=WEB, answer=answer)
    assert bool(host.submitted) == is_applied
    assert (status == 0) == is_applied


@pytest.mark.parametrize(
    ("risk", "words"),
    [("lost", "has lost"), ("newer", "newer revision"), ("gateway", "now another"), ("login", "logged in")],
)
def test_a_risky_change_needs_consent(host, capsys, risk, words):
    routes = OFFICE
    if risk == "lost":
        host.change(is_lost=True, is_current=False, signed=b"")
    elif risk == "newer":
        host.change_peer(config=replace(host.peers[1].config, revision=6, tag="newer"))
    elif risk == "gateway":
        host.change(gateways={"n2": sample.C})
        host.change_peer(reachable=False, tunnel="silent")
    else:
        host.change(logins=("192.168.7.9",))
        routes = OFFICE | {"192.168.7.0/24": ["n2"]}
    assert apply(host, routes=routes) == 1
    assert words in " ".join(capsys.readouterr().err.split())
    assert not host.submitted


def test_a_login_from_a_network_that_is_already_routed_needs_no_consent(host):
    host.change(logins=("172.20.0.9", "192.168.7.9"))
    assert apply(host) == 0


@pytest.mark.parametrize("signs_of_life", [{"tunnel": "silent"}, {"reachable": False}])
def test_no_host_takes_the_routes_of_a_running_gateway_by_taking_its_name(host, signs_of_life):
    host.change(gateways={"n2": sample.C})
    host.change_peer(**signs_of_life)
    assert apply(host, "--yes") == 0
    assert host.revision.content().routes == CONTENT.routes


@pytest.mark.parametrize("fault", ["other key", "no key", "none trusted"])
def test_nothing_is_signed_without_the_key_that_the_host_trusts(host, fault):
    if fault == "no key":
        host.key_file.unlink()
    else:
        host.change(admin_key=AdminKey.generate().public if fault == "other key" else None)
    assert apply(host, "--yes") == 1
    assert not host.submitted


@pytest.mark.parametrize("command", ["apply", "show"])
def test_a_revision_that_the_host_has_forged_is_neither_shown_nor_built_on(host, capsys, command):
    host.adopt(replace(host.revision, number=6))
    status = apply(host, "--yes") if command == "apply" else host.run("apply", "--show")
    assert status == 1
    assert "invalid signature" in " ".join(capsys.readouterr().err.split())
    assert not host.submitted


@pytest.mark.parametrize("fields", [{"is_lost": True}, {"signed": b""}])
def test_a_missing_revision_is_not_shown_as_an_empty_file(host, capsys, fields):
    host.change(**fields)
    assert host.run("apply", "--show") == 1
    assert capsys.readouterr().out == ""


def test_a_section_of_a_later_release_is_not_dropped(host, monkeypatch):
    monkeypatch.setattr(Revision, "unknown_sections", lambda _: ["later"])
    assert apply(host, "--yes") == 1
    assert not host.submitted


@pytest.mark.parametrize(
    ("revision_min", "number"), [(9, NOW_MS), (NOW_MS + 9, NOW_MS + 10), (2**62, REVISION_CAP + 1)]
)
def test_a_revision_gets_a_number_that_the_host_accepts_but_no_host_uses_up_the_numbers(host, revision_min, number):
    host.change(revision_min=revision_min)
    apply(host)
    assert host.revision.number == number


def test_the_number_of_a_revision_of_a_former_key_does_not_count(host):
    host.adopt(Revision.sign(AdminKey.generate(), CONTENT, number=2**62, ring_id=RING_ID, parent=None))
    apply(host)
    assert host.revision.number == NOW_MS


@pytest.mark.parametrize(("ahead_ms", "is_warned"), [(0, False), (5_000, False), (3_600_000, True)])
def test_a_clock_that_is_behind_the_last_revision_stops_no_change(host, capsys, ahead_ms, is_warned):
    host.adopt(Revision.sign(KEY, CONTENT, number=NOW_MS + ahead_ms, ring_id=RING_ID, parent=None))
    assert apply(host) == 0
    assert host.revision.number == NOW_MS + ahead_ms + 1
    assert ("clock is behind" in capsys.readouterr().err) == is_warned


def test_a_key_that_is_pasted_in_place_of_its_file_is_not_printed(host, capsys):
    private = host.key_file.read_text().strip()
    assert apply(host, "--key", private) == 2
    assert private[-20:] not in "".join(capsys.readouterr())


@pytest.mark.parametrize("options", [(), ("--dry-run",)])
@pytest.mark.parametrize(
    ("network", "is_public"),
    [
        ("203.0.113.7/32", True),
        ("2001:db8::/64", True),
        ("192.168.0.0/15", True),
        ("192.168.0.0/16", False),
        ("100.64.0.0/10", False),
        ("fd20::/64", False),
    ],
)
def test_a_route_to_public_addresses_gets_a_warning(host, capsys, options, network, is_public):
    assert apply(host, *options, routes=OFFICE | {network: ["n2"]}) == 0
    assert (f"warning: {network} has public addresses" in capsys.readouterr().err) == is_public


def test_only_a_new_route_gets_that_warning(host, capsys):
    routes = OFFICE | {"203.0.113.7": ["n2"]}
    assert apply(host, routes=routes) == 0
    host.change(signed=host.submitted[0].encode())
    capsys.readouterr()
    assert apply(host, routes=routes) == 0
    assert "public addresses" not in capsys.readouterr().err


@pytest.mark.parametrize("is_older", [False, True])
def test_it_waits_for_the_hosts_without_asking_for_the_status_again_and_again(host, monkeypatch, capsys, is_older):
    ask, asked, lagging = host.ask, [], [3]
    monkeypatch.setattr("weavemesh.cli.apply._POLL_S", 0)
    monkeypatch.setattr("weavemesh.cli.apply.PROPAGATION_TIMEOUT_S", 600)

    def answer(request, content=None):
        asked.append(request.path)
        if request is CLAIMS and is_older:
            raise UserError("the running agent is older than this command", remedy="restart it")
        if host.submitted and request.path in (CLAIMS.path, STATUS.path):
            lagging[0] -= 1
            host.change_peer(
                config=replace(host.peers[0].config, tag="old") if lagging[0] > 0 else host.peers[0].config
            )
        return ask(request, content)

    monkeypatch.setattr(host, "ask", answer)
    assert apply(host) == 0 and "is applied on 3 of 3 hosts" in capsys.readouterr().out
    assert asked.count(STATUS.path) == (4 if is_older else 1)
