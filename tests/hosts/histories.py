"""What happens to each host of the table. No history knows a particular host."""

from tests.hosts.model import Lookup
from tests.hosts.site import PEER_NAME


def founds(visit):
    """The host creates a mesh."""
    visit.first_up("up --init", "--init")
    visit.check_range()
    visit.check("up --init")
    _restart(visit)
    _boot(visit)
    _down(visit)


def joins(visit):
    """The host joins a mesh that has the default range."""
    visit.start_peer()
    if not visit.first_up("up", PEER_NAME):
        return
    visit.check("up")
    _restart(visit)
    _boot(visit)
    _down(visit)


def changes(visit):
    """The trait appears while the agent runs."""
    _join_as_plain_host(visit)
    visit.attach_sender()
    visit.add_trait()
    visit.check("the trait appears")
    _restart(visit)
    _down(visit)


def moves(visit):
    """A member first has the trait at a boot, as after a snapshot was restored in another network."""
    _join_as_plain_host(visit)
    # The guard precedes the network, so it cannot know a new resolver.
    _boot(visit, needs_agent=(Lookup(),))
    _down(visit)


def upgrades(visit, release):
    """The last release runs first. The harm that it does must end with the upgrade."""
    source, visit.source = visit.source, release
    # That release refuses to join with an overlap.
    if visit.row.overlap or visit.row.follows_agent:
        _join_as_plain_host(visit)
        visit.add_trait()
    else:
        visit.start_peer()
        visit.first_up("up of the last release", visit.site.address("peer", seen_from="host"))
    visit.open_sessions()
    visit.source = source
    visit.stop()
    visit.up("upgrade")
    visit.forget_arrivals()
    visit.check("upgrade")
    _down(visit)


def _join_as_plain_host(visit):
    visit.boot()
    visit.start_peer()
    visit.first_up("up as a plain host", PEER_NAME)


def _restart(visit):
    visit.stop()
    visit.check("stop")
    visit.up("restart")
    visit.check("restart")


def _boot(visit, *, needs_agent=()):
    visit.boot()
    if not visit.row.follows_agent:
        visit.add_trait()
        visit.check("boot, before the agent", excused=needs_agent)
    visit.up("boot", on_console=True)
    if visit.row.follows_agent:
        visit.add_trait()
    visit.check("boot")


def _down(visit):
    visit.down()
    visit.check("down")
