"""The states of the path to one peer, and the transitions between them. Read this page before `path_finder`.

WireGuard has one endpoint for each peer, and sends there whether or not anything arrives. So this host keeps one
*current* path to each peer, and looks for *candidates* to replace it. It has two ways to test a path:

- A *check* is a datagram outside the tunnel. A raw socket sends it from WireGuard's own port (`raw_socket`), so it
  opens and uses the very NAT mappings that the tunnel will use. It can test any candidate without disturbing the
  traffic, but it needs the peer's agent, and a firewall may pass it while it drops WireGuard's packets.
- A *probe* travels inside the tunnel (`tunnel_prober`). It shows what real packets meet, but only on the path that
  WireGuard is using. The peer's kernel answers for a slow agent.

So checks find paths, and probes judge them. Unanswered checks alone never fail a path whose tunnel works.

    ┌─────────┐     use     ┌─────────┐   begin_trial    ┌───────────┐
    │ NO_PATH │ ──────────▶ │         │ ───────────────▶ │ ON_TRIAL  │
    │         │             │         │ ◀─────────────── │           │
    └─────────┘             │         │  use, end_trial  └───────────┘
         ▲ forget           │ WORKING │
    ┌─────────┐     use     │         │      verify      ┌───────────┐
    │  DOWN   │ ──────────▶ │         │ ───────────────▶ │ VERIFYING │
    │         │ ◀────────── │         │ ◀─────────────── │           │
    └─────────┘  mark_down  └─────────┘   use, confirm   └───────────┘

Each transition is a method of `PathTable`. What leaves WORKING can also leave VERIFYING.

    method       from → to                when
    use          NO_PATH, DOWN → WORKING  a candidate answers a check, or the tunnel answers by itself
    use          WORKING → WORKING        a better candidate answers, or the peer has switched
    use          ON_TRIAL → WORKING       the candidate has passed the test at both ends
    begin_trial  WORKING → ON_TRIAL       a signal arrives while either end sees heavy loss, or a better candidate
                                          answers and has to prove itself. The other end joins when it is signalled.
    end_trial    ON_TRIAL → WORKING       the trial has failed, and the old path stays
    verify       WORKING → VERIFYING      probes cannot judge a direct path: WireGuard has left it, or it is blocked or
                                          stalled. Or the peer says that it has no path.
    confirm      VERIFYING → WORKING      that path has answered a check or a probe
    mark_down    VERIFYING → DOWN         that path has not answered in time
    mark_down    WORKING, ON_TRIAL → DOWN the tunnel is silent, its relay or stream is gone, or this host has moved
    forget       DOWN → NO_PATH           the path's port at its relay has gone to another peer

Only `choice` decides that a candidate is used. The search for candidates runs in every state, until the path is
*settled*: direct, without heavy loss, and with no earlier direct path to return to. A settled path may still lead over
a public network while both hosts have a private one (`networks`). So `rechecks` goes on where that seems possible.

A new peer ignores checks until it has heard of this host. So NO_PATH begins with checks alone, and signals, relays and
streams follow once the peer has had the time for that (`PathTable.awaits_first_response`).

Terms:

    controlling end  the end whose name sorts first, as in ICE. It commits to a relay and leads trials.
    signal           an end's view of the path, sent over the control links (the agents' TLS connections for gossip)
    reachable        connected over control links, perhaps through other hosts. It says nothing about the tunnel.
    allocation       a relay's agreement to forward for one end. It forwards once both ends have one.
    stream           a TLS connection that carries WireGuard's packets where UDP fails
    heavy loss       15 % of the probes or more (`probe_history`). It counts only while the tunnel is in use.
    in use           carrying traffic other than probes (`tunnel_usage`). Either end may be the one that notices.
    blocked          a path that answers checks while its tunnel carries nothing. It counts as WORKING with total loss.
    lineage          the peers through which a peer got its addresses. Shared limits count them together.

Six examples, in a small mesh:

- *Two NATs.* Each host's checks to a public peer are answered with the address and port that its NAT has given to
  WireGuard's port. The hosts tell each other these endpoints, and send checks there. The first is dropped by the far
  NAT, but has opened the near one, so the peer's next check gets in. Its response makes the path WORKING, and WireGuard
  uses the same mappings. A symmetric NAT has another port for each destination, so the checks may all fail. The
  signals of both ends then say that they have no path, and both ask a relay.
- *A cut.* A tunnel in use is silent after about a second, and the path is DOWN. An idle tunnel is first probed when
  it sends a packet in vain (`tunnel_usage`), or else minutes later. After 0.3 s more both ends ask a relay, and the
  path is WORKING through it. The search goes on, so within about 20 s of the repair the direct path answers a check. It
  has failed before, so the controlling end starts a trial, which takes the tunnel back within about 4 s.
- *Heavy loss.* A tunnel in use loses 30 % of its probes. The path stays WORKING, but the search starts again, and its
  signals state the loss and ask for replies. The next signal that reaches the controlling end starts a trial, so the
  loss starts none while the peer's agent is silent. A relay passes the screening and the test, and the path is WORKING
  through it. Direct paths are avoided for 30 s, and then need a trial. If all paths share the loss, the tunnel stays.
- *A firewall that drops only WireGuard.* The first check is answered, and the path is WORKING. After 7 s of silence it
  is blocked. That counts as heavy loss, so a trial moves the tunnel to a relay. Later trials of the direct path pass
  the screening and fail the test, so it is avoided ever longer.
- *A restart on a relay.* The kernels keep forwarding, while the new agent is in NO_PATH. It finds a relay's port on the
  device, and concludes that the direct path was left for a reason. So it refuses that path for 3 s, in which it asks
  for its old port again. From then on, the direct path needs a trial.
- *A private network that comes up late.* The path is WORKING over the public addresses, and settled. Within about 20 s
  a recheck of the peer's private address is answered, and the controlling end starts a trial that moves the tunnel.
"""

from enum import Enum, auto


class PathState(Enum):
    """What this host knows about its path to one peer. `PeerPath.state` derives it."""

    NO_PATH = auto()
    """No path has been found. WireGuard may still have an endpoint from before the agent restarted."""
    DOWN = auto()
    """The current path has failed. WireGuard keeps sending over it, because it may recover before another is found."""
    WORKING = auto()
    """The current path has answered, and has not failed since. It may be indirect, lose packets, or even be blocked."""
    VERIFYING = auto()
    """The current path counts as working, but goes down unless it answers before a deadline."""
    ON_TRIAL = auto()
    """The current path works, and both ends are trying to replace it with a better one (`trials`)."""
