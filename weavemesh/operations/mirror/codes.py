"""Problem codes for traffic mirroring."""

from weavemesh.base.problem import Code
from weavemesh.mesh.control.codes import ADDRESS_RECLAIMED, LEASE_EXPIRED

MIRROR_FAILED = Code(
    name="mirror-failed",
    severity="fault",
    meaning="The kernel rejects the interfaces that send mirrored packets.",
    cause="Mirrors need the vxlan module and UDP port 4789. `ss -ulpn sport = :4789` shows the port's owner.",
    remedy="Load the module or free the port. The agent retries.",
)
MIRROR_INTERRUPTED = Code(
    name="mirror-interrupted",
    severity="fault",
    meaning="A mirror's source or collector is gone, so nothing is copied. The mirror expires after ten minutes.",
    cause="`weavemesh ps --all` lists what is running.",
    remedy="Restart it, or run `weavemesh mirror NAME --stop`.",
    follows=(LEASE_EXPIRED, ADDRESS_RECLAIMED),
    # A newly started agent has yet to learn where the collector runs.
    grace_s=5.0,
)
MIRROR_DENIED = Code(
    name="mirror-denied",
    severity="fault",
    meaning="Network policies deny the copies that this host sends to a collector.",
    cause="Copies go from this host's address to UDP port 4789.",
    remedy="Add the suggested ingress rule to the collector's policy.",
)
