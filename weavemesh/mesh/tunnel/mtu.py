"""Default MTUs for the tunnel device and for paths that have not been measured yet."""

WIREGUARD_OVERHEAD_BYTES = 80
"""Maximum encapsulation overhead per packet: 40 bytes for the IPv6 header, 8 for UDP and 32 for WireGuard."""
MTU_MIN = 1280
"""The smallest MTU that IPv6 allows (RFC 8200 §5)."""
UNPROVEN_MTU = 1420
"""MTU assumed for a path until `mesh.connectivity.probing.path_mtu` has measured it. It fits a 1500-byte underlay."""
UNPROVEN_MTU_OF_JUMBO = 1408
"""MTU assumed for an unmeasured path if the device's MTU exceeds 1420. WireGuard pads packets to a multiple of 16
bytes, up to the device's MTU, so 1408 is then the largest size that still fits a 1500-byte underlay.
"""


def tunnel_mtu(underlay_mtu: int) -> int:
    """Return the MTU of the tunnel device for an underlay network with the given MTU.

    >>> tunnel_mtu(1500), tunnel_mtu(9001), tunnel_mtu(1300)
    (1420, 8921, 1280)
    """
    return max(MTU_MIN, underlay_mtu - WIREGUARD_OVERHEAD_BYTES)


def unproven_mtu(device_mtu: int) -> int:
    """Return the MTU to assume for an unmeasured path, given the MTU of the tunnel device.

    >>> unproven_mtu(1420), unproven_mtu(8921), unproven_mtu(1300)
    (1420, 1408, 1300)
    """
    return device_mtu if device_mtu <= UNPROVEN_MTU else UNPROVEN_MTU_OF_JUMBO
