"""Limits the resources that control links may use on this host: received data, handshakes and buffer memory.

A member can open many links under different names, so the limits apply to the network that links come from rather than
to the peer. Received data costs its size in bytes plus a fixed amount per frame, because small frames take more CPU
time than their size suggests. When the budget of a network or of all links is used up, each link still has a small
budget of its own for heartbeats and updates. If a peer sends more, its link is read more slowly, and TCP flow control
slows the peer down.
"""

from collections.abc import Callable
from functools import lru_cache
from typing import Final, NamedTuple

from gossip import FairBucket, FairShare, PeerName
from gossip.token_bucket import TokenBucket

COST_PER_FRAME: Final = 2048
"""Number of bytes that the receive budget adds to the size of each frame. Handling a frame takes 50 to 200 µs, about as
long as decrypting and decoding a few KiB.
"""

COST_PER_S: Final = 1024 * 1024
"""Bytes per second that all control links combined may receive in the long run. Each frame is charged 2 KiB extra, so
this allows at most 512 frames per second. In an idle mesh of 1,000 peers, a few dozen frames arrive per second.
"""
COST_BURST: Final = 24 * 1024 * 1024

NETWORK_COST_PER_S: Final = 512 * 1024
NETWORK_COST_BURST: Final = 8 * 1024 * 1024
"""Number of bytes that the control links from one IP network may deliver in a burst. It is enough for a joining peer to
fetch the records and documents of a thousand peers over a single link.
"""

LINK_COST_PER_S: Final = 8 * 1024
LINK_COST_BURST: Final = 32 * 1024
"""A link's own allowance, which keeps its heartbeats flowing when others have used up the shared budgets."""

HANDSHAKES_BURST, HANDSHAKES_PER_S = 256, 2.0
"""Burst size and sustained rate for handshakes from a single network. The rate is low because a handshake takes a few
milliseconds of CPU time. The burst is large because hundreds of hosts may be behind the same NAT.
"""

NETWORKS_MAX: Final = 256
"""Maximum number of remote IP networks for which the traffic and handshakes of control links are counted. The least
recently active network is evicted.
"""

BUFFERED_BYTES_MAX: Final = 8 * 1024 * 1024
"""Maximum number of bytes that all links combined may buffer in this process, as unsent data or incomplete frames."""

PAUSE_S_MAX: Final = 10.0
"""Longest pause in reading from a control link that exceeds its rate limit. A link that would have to wait longer is
closed, because it would time out anyway.
"""

SLOWED_S: Final = 5.0
"""Burst allowance for throttling a control link, in seconds of pause.

A link may be paused half of the time indefinitely. Longer pauses use up this allowance, and once it is exhausted, the
link's peer is reported for sending too much.
"""


class _Network(NamedTuple):
    cost: TokenBucket
    handshakes: TokenBucket


def _new_network(_: str) -> _Network:
    return _Network(
        TokenBucket(capacity=NETWORK_COST_BURST, per_second=NETWORK_COST_PER_S),
        TokenBucket(capacity=HANDSHAKES_BURST, per_second=HANDSHAKES_PER_S),
    )


class LinkBudget:
    """The limits on received data, handshakes and buffer memory that all control links of an agent share."""

    def __init__(self, on_excess: Callable[[PeerName, str], None] = lambda *_: None) -> None:
        """Create the budgets. `on_excess` is called with the name and network of a persistently throttled peer."""
        self.on_excess = on_excess
        self.cost = FairBucket(burst=COST_BURST, per_second=COST_PER_S)
        self.network = lru_cache(maxsize=NETWORKS_MAX)(_new_network)
        self.buffers = FairShare[Callable[[], None]](limit=BUFFERED_BYTES_MAX)
        """Tracks how many bytes each control link has buffered. A link is identified by the function that closes it,
        which is called if the link is evicted to free memory.
        """


class RateLimit:
    """Throttles reading from one control link.

    The link shares a rate limit with all other links, and another with the links from the same IP network. When either
    is exhausted, the link can still use a small allowance of its own.
    """

    def __init__(self, budget: LinkBudget, network: str) -> None:
        self._budget, self._network = budget, network
        self._own = TokenBucket(capacity=LINK_COST_BURST, per_second=LINK_COST_PER_S)
        self._pauses = TokenBucket(capacity=SLOWED_S, per_second=0.5)
        self.is_excessive = False
        """True if the link has been throttled for most of the last few seconds."""

    def take(self, *, size: int, frames: int, now: float) -> float:
        """Count `size` received bytes in `frames` frames against the control link's rate limits.

        Return how many seconds to wait before processing the data, usually 0. The caller must close the link if the
        result exceeds PAUSE_S_MAX.
        """
        cost, user = size + frames * COST_PER_FRAME, (self._network,)
        shared, network = self._budget.cost, self._budget.network(self._network).cost
        ready_at = max(shared.ready_at(user, now, count=cost), network.ready_at(now, count=cost))
        if ready_at > now and (own_at := self._own.ready_at(now, count=cost)) < ready_at:
            self._own.spend(now, count=cost)
            ready_at = own_at
        elif ready_at - now <= PAUSE_S_MAX:
            network.spend(now, count=cost)
            shared.spend(user, now, count=cost)
        self._pauses.spend(now, count=min(ready_at - now, PAUSE_S_MAX))
        self.is_excessive = ready_at > now and self._pauses.ready_at(now, count=0) > now
        return ready_at - now
