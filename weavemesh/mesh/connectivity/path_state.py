"""The states of the path to one peer, and the transitions between them. Read this page before `path_finder`.

WireGuard has one endpoint for each peer, and sends there whether or not anything arrives. So this host keeps one
*current* path to each peer, and looks for *candidates* to replace it. It has two ways to test a path:

- A *check* is a datagram outside the tunnel. It can test any candidate without disturbing the traffic, but it needs the
  peer's agent, and a firewall may pass it while it drops WireGuard's packets.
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

Each transition is a method of `PathTable`. What applies to WORKING also applies to VERIFYING.

    method       from → to                when
    use          NO_PATH, DOWN → WORKING  a candidate answers a check, or the tunnel answers by itself
                 WORKING → WORKING        a better candidate answers, or the peer has switched
                 ON_TRIAL → WORKING       the candidate has passed the test at both ends
    begin_trial  WORKING → ON_TRIAL       the tunnel loses packets, or a better candidate answers after a failure
    end_trial    ON_TRIAL → WORKING       the trial has failed, and the old path stays
    verify       WORKING → VERIFYING      probes cannot judge a direct path: WireGuard has left it, or it is blocked
    confirm      VERIFYING → WORKING      that path has answered a check
    mark_down    WORKING → DOWN           the tunnel is silent, its relay or stream is gone, or this host's addresses
                 ON_TRIAL → DOWN          have changed
                 VERIFYING → DOWN         the check has not been answered in time
    forget       DOWN → NO_PATH           the path's port at its relay has gone to another peer

Only `choice` decides that a candidate is used. The search for candidates runs in every state, until the path is
*settled*: direct, without heavy loss, and with no earlier direct path to return to.

Of the two ends, the one whose name sorts first is the *controlling* end, as in ICE. It chooses the relay and leads
trials, and the other end follows. The ends tell each other their state in *signals* over the control links.
"""

from enum import Enum, auto


class PathState(Enum):
    """What this host knows about its path to one peer. `PeerPath.state` derives it."""

    NO_PATH = auto()
    """No path has been found. WireGuard may still have an endpoint from before the agent restarted."""
    DOWN = auto()
    """The current path has failed. WireGuard keeps sending over it, because it may recover before another is found."""
    WORKING = auto()
    """The current path is believed to work. It may be indirect, or lose packets."""
    VERIFYING = auto()
    """The current path counts as working, but goes down unless it answers a check before a deadline."""
    ON_TRIAL = auto()
    """The current path works, and both ends are trying to replace it with a better one (`trials`)."""
