"""Access to Linux: netlink, WireGuard, network namespaces, nftables, sysctl, other firewalls.

Import modules that need pyroute2 only where they are used: loading it takes time and memory.
"""

import sys
from importlib.util import find_spec, module_from_spec

# pyroute2's `__init__` imports the whole library, also Wi-Fi, traffic control and unittest. We use only its message
# types, so the package is registered without running that file. This saves 97 modules and 3.5 MiB in each agent.
if "pyroute2" not in sys.modules and (_spec := find_spec("pyroute2")) is not None:
    sys.modules["pyroute2"] = module_from_spec(_spec)
