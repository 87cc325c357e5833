"""Keeps one copy of each distinct profile, which is all that selectors can see of a pod. This module does no I/O.

The replicas of a workload share their profile, so a cluster has far fewer profiles than pods. A new selector is matched
against these, and the hosts' documents need not be decoded again.
"""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address
from typing import Final

import msgspec

from gossip import PeerName
from weavemesh.mesh.directory.model import Entry, Kind, Ports

BYTES_MAX: Final = 4 << 20
"""Maximum size of all profiles, because other hosts choose the labels. It is enough for 10,000 ordinary workloads.

Beyond it, a change of the policies is only slower.
"""
_OVERHEAD_BYTES: Final = 200
"""What Python needs to keep one profile, apart from its content."""
_ANY_ADDRESS: Final = IPv4Address(0)

_encoder = msgspec.msgpack.Encoder(order="sorted")
_decoder = msgspec.msgpack.Decoder(tuple[Kind, str, dict[str, str], Ports, str])


def _encoded(pod: Entry, owner: PeerName) -> bytes:
    # A rule names a host by its ID.
    return _encoder.encode((pod.kind, pod.namespace, pod.labels, pod.ports, owner if pod.kind == "host" else ""))


def hashed_profiles(pods: Sequence[Entry], *, owner: PeerName) -> tuple[dict[int, int], dict[int, Entry]]:
    """Map the address of each pod with known labels to the hash of its profile, and each hash to one such pod.

    Python hashes bytes with a random key, so a host cannot craft a collision.
    """
    hashes: dict[int, int] = {}
    samples: dict[int, Entry] = {}
    last, hashed = None, 0
    for pod in pods:
        if not pod.is_described:
            continue
        # A host's document lists identical pods together, and they share the same label and port objects.
        if (identity := (pod.kind, pod.namespace, id(pod.labels), id(pod.ports))) != last:
            last, hashed = identity, hash(_encoded(pod, owner))
            samples[hashed] = pod
        hashes[int(pod.address)] = hashed
    return hashes, samples


class Profiles:
    """The profiles of pods by their hashes. Any of them may be missing."""

    def __init__(self) -> None:
        self._encoded: dict[int, bytes] = {}
        self._pod_counts: dict[int, int] = {}
        """Never too high. The pods that came while there was no room are not counted."""
        self.size_bytes = 0

    def sample(self, hashed: int) -> Entry | None:
        """Return a pod that has this profile, or None if the profile was not kept."""
        if (encoded := self._encoded.get(hashed)) is None:
            return None
        kind, namespace, labels, ports, _ = _decoder.decode(encoded)
        return Entry(_ANY_ADDRESS, "", kind, namespace, labels, ports)

    def add(self, hashed: int, pod: Entry, *, owner: PeerName) -> None:
        """Count a pod, and keep its profile if there is room."""
        if hashed in self._pod_counts:
            self._pod_counts[hashed] += 1
            return
        encoded = _encoded(pod, owner)
        if (size_bytes := self.size_bytes + len(encoded) + _OVERHEAD_BYTES) <= BYTES_MAX:
            self._encoded[hashed], self._pod_counts[hashed], self.size_bytes = encoded, 1, size_bytes

    def remove(self, hashes: Iterable[int]) -> None:
        """Stop counting one pod for each of `hashes`, and forget the profiles that have none left."""
        for hashed in filter(self._pod_counts.__contains__, hashes):
            self._pod_counts[hashed] -= 1
            if not self._pod_counts[hashed]:
                del self._pod_counts[hashed]
                self.size_bytes -= len(self._encoded.pop(hashed)) + _OVERHEAD_BYTES
