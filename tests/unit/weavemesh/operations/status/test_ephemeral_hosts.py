"""The silence of an ephemeral host is a note, and the status promises no takeover that cannot happen."""

from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.access.routes.codes import NO_GATEWAY
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.mesh.control.codes import LEASE_EXPIRED
from weavemesh.operations.metrics.families import families
from weavemesh.operations.status import text
from weavemesh.operations.status.explain import why
from weavemesh.operations.status.report import IpamGone

OURS, SECOND, _ = sample.peers()
SILENT = replace(sample.lost_peer(), is_ephemeral=True)
GONE = (IpamGone(peer=SILENT.name, nickname=SILENT.nickname, free_in_s=60.0),)


def report_with(*, second=SECOND, **fields):
    entries = tuple(
        replace(entry, reachable=False, is_ephemeral=True) if entry.peer == SILENT.name else entry
        for entry in sample.ipam().entries
    )
    return report_of(peers=[OURS, second, SILENT], ipam=replace(sample.ipam(), entries=entries, **fields))


def notes_of(report):
    return " ".join(note for label, note in report.lines if label == "Note")


def test_a_silent_host_is_a_note_until_it_is_removed():
    silent, removed = report_with(), report_with(gone=GONE)
    assert silent.ok and "n3 is silent" in notes_of(silent)
    assert removed.ok and not notes_of(removed)


def test_a_host_whose_tunnel_answers_without_its_agent_is_a_problem():
    report = report_of(peers=[OURS, SECOND, replace(SILENT, tunnel="live", agent_is_stopped=True)])
    [problem] = report.problems
    assert problem.code == "peer-unreachable" and "does not renew its lease" in problem.sentence
    assert not notes_of(report)


def test_an_expired_lease_is_one_problem():
    agent = replace(sample.agent_status(), ready=False, problem=LEASE_EXPIRED("it has expired", remedy="wait"))
    report = report_of(agent=agent, peers=[OURS, sample.lost_peer()], findings=[NO_GATEWAY("none works", remedy="")])
    assert [problem.code for problem in report.problems] == ["lease-expired"]


def test_runners_with_one_name_are_counted_and_named_once():
    runners = [replace(SILENT, name=letter * 16, nickname="ci") for letter in "xy"]
    report = report_of(peers=[OURS, replace(SECOND, nickname="ci"), *runners])
    assert [note for _, note in report.lines] == [
        "2 ephemeral hosts are silent, and are removed when their leases end: ci",
        "running hosts have taken over these names: ci",
    ]
    details = " ".join(text.overview(report).split())
    assert "2 silent and ephemeral" in details and "unreachable" not in details


def test_a_silent_tunnel_is_a_problem_only_while_the_agent_answers():
    def codes_with(last_seen_s):
        peer = replace(sample.silent_peer(), is_ephemeral=True, last_seen_s=last_seen_s)
        return [problem.code for problem in report_of(peers=[OURS, SECOND, peer]).problems]

    assert codes_with(1.0) == ["no-tunnel"]
    assert codes_with(10.0) == []


def test_a_running_namesake_gets_the_name_at_once():
    report = report_with(second=replace(SECOND, nickname=SILENT.nickname))
    assert report.ok and "taken over these names: n3" in notes_of(report)


def test_the_note_names_the_permanent_hosts_that_keep_addresses_reserved():
    assert "waits for n2" in notes_of(report_with(gone=GONE, awaited=(SECOND.name,)))


def test_the_status_says_when_the_addresses_of_a_removed_host_are_used_again():
    assert "at the earliest" in str(text.ipam(report_with(gone=GONE)))


def test_why_says_that_a_disconnected_container_gets_no_packets():
    report = report_with(disconnected=("10.32.0.2",))
    assert "do not arrive" in why(report, "10.32.0.3", "10.32.0.2")[0]
    assert "do not arrive" not in str(why(report, "10.32.0.3", OURS.nickname))


def test_why_takes_a_lost_address_for_that_of_its_new_owner():
    address = SECOND.addresses[0]
    assert "do not arrive" not in str(why(report_with(disconnected=(address,)), "10.32.0.3", address))


def test_the_list_of_pods_marks_those_that_are_disconnected():
    pod = PodStatus(ident="web", pod="web", addresses=("10.32.0.2",), host_interface="wmv1", is_disconnected=True)
    table, legend = text.pods(replace(report_of(), pods=(pod,)))
    assert text.DISCONNECTED in table.rows[0] and "restart the container" in " ".join(legend.split())


def test_a_silent_host_has_no_series_and_raises_no_alert():
    samples = [sample for family in families(report_with()) for sample in family.samples]
    assert not any(SILENT.name in sample.labels.values() for sample in samples)
    assert [sample.value for sample in samples if sample.name.startswith("weave_ipam_unreachable")] == [0, 0]
