"""What happens to each host of the table. No history knows a particular host."""

from tests.hosts import roles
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
    _events(visit)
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
    if visit.row.may_refuse or visit.row.follows_agent:
        _join_as_plain_host(visit)
        visit.add_trait()
    else:
        visit.start_peer()
        visit.first_up("up of the last release", PEER_NAME)
    visit.open_sessions()
    visit.source = source
    visit.stop()
    visit.up("upgrade")
    visit.forget_arrivals()
    visit.check("upgrade")
    _events(visit)
    _down(visit)


def serves(visit):
    """A lone host publishes the port of one container, and has a policy for another."""
    visit.first_up("up --init", "--init")
    roles.publish_port(visit)
    roles.enforce_policy(visit)
    _check_roles(visit)


def takes_all_roles(visit):
    """A member has all roles of a plain host at once. Its row must come from `roles.with_surroundings`."""
    visit.start_peer()
    visit.first_up("up", PEER_NAME)
    roles.relay(visit)
    roles.be_gateway(visit)
    roles.add_device(visit)
    roles.join_multicast_groups(visit)
    roles.publish_port(visit)
    roles.enforce_policy(visit)
    _check_roles(visit)
    _restart(visit)
    _down(visit)


def is_node(visit):
    """The host is a Kubernetes node. Its row must come from `roles.as_node`."""
    roles.be_node(visit)
    roles.publish_port(visit)
    roles.enforce_cluster_policy(visit)
    _check_roles(visit)


def _check_roles(visit):
    if visit.row.conflict:
        visit.resolve_conflict(roles.to_published_port(visit, visit.row.visitors))
    visit.check("in its roles")
    _events(visit)
    visit.check_status("in its roles")


def _events(visit):
    for event in visit.row.events:
        visit.run_event(event)
        visit.check(event.name)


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
