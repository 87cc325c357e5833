"""The weavemesh agent, its command line and its CNI plugin.

The packages `gossip` and `ipam_crdt` decide who is in the mesh and who owns which addresses. They do no I/O. This
package passes them messages and events, and does what they ask for.
"""

NEXT_RELEASE = "0.4.0"
"""The release that this source leads to. The manifests and the chart in deploy/kubernetes name it, too."""

try:
    # setup.py and `make setup` write this file. Asking git here would slow down each command.
    with open(f"{__path__[0]}/version.txt", encoding="ascii") as _file:
        __version__ = _file.read().strip()
except FileNotFoundError:
    __version__ = f"{NEXT_RELEASE}.dev0+unknown"
