from gossip import PathReport, Reason, ReportPaths, wire
from gossip.record import REPORT_CHARACTERS_MAX, REPORTS_MAX, RecordBody, seal
from tests.unit.gossip.transcript import NAMES, SIGNERS, record


def test_path_reports_of_other_peers_are_visible(conversation):
    reports = (PathReport(NAMES["cat"], NAMES["ann"], "no answer for 12 s"), PathReport(NAMES["eve"], None, "no route"))
    conversation.meet(1, "bob", seal(SIGNERS["bob"], 1, 1, RecordBody(b"", (NAMES["me"],), reports)))
    bob = conversation.mesh.peer(NAMES["bob"])
    assert bob is not None
    assert bob.reports == reports


def test_path_reports_are_limited_and_published_once(conversation):
    reports = (PathReport(NAMES["cat"], None, "x" * REPORT_CHARACTERS_MAX),) * (REPORTS_MAX + 5)
    conversation.pass_time(1.0)
    conversation.feed(ReportPaths(reports))
    version = conversation.mesh.peers()[0].version
    conversation.feed(ReportPaths(reports))
    conversation.pass_time(10.0)
    me = conversation.mesh.peers()[0]
    assert (me.reports, me.version) == (reports[:REPORTS_MAX], version)
    conversation.feed(ReportPaths(()))
    conversation.pass_time(10.0)
    assert conversation.mesh.peers()[0].reports == ()


def test_dial_failure_is_shown_until_the_next_record(conversation):
    conversation.meet(1, "bob", record("bob", 1, 1, ["me"]), record("dan", 1, 1, summary=b"dan:1"))
    conversation.pass_time(0.1)
    conversation.fail("dan:1", "no answer within 5 s")
    dan = conversation.mesh.peer(NAMES["dan"])
    assert dan is not None
    assert dan.dial_failure == Reason("no answer within 5 s")
    conversation.say(1, wire.Records((record("dan", 1, 2, summary=b"dan:2"),)))
    dan = conversation.mesh.peer(NAMES["dan"])
    assert dan is not None
    assert dan.dial_failure is None


def test_linked_peer_without_a_record_is_shown(conversation):
    conversation.meet(1, "bob")
    view = conversation.mesh.peer(NAMES["bob"])
    assert view is not None
    assert (view.summary, view.epoch, view.reachable, view.linked) == (None, 0, False, conversation.mesh.links()[0])
    assert view.last_heard == conversation.now
