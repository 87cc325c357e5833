"""Names of the interfaces that weavemesh creates. Their fixed pattern lets it find them without stored state."""

import re
from typing import Final

HOST_PREFIX: Final = "wmv"
"""Name prefix of the host end of each pod's veth pair."""
POD_LINK: Final = re.compile(rf"{HOST_PREFIX}[0-9a-f]{{10}}")
"""Matches the full name of the host end of a pod's veth pair."""
DEVICES_INTERFACE: Final = "wmdevices"
"""Name of the WireGuard interface for laptops and phones.

The name avoids `wmv`, by which the packet filter recognizes the interfaces of pods.
"""
