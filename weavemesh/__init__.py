"""The weavemesh agent, its command line and its CNI plugin.

The packages `gossip` and `ipam_crdt` decide who is in the mesh and who owns which addresses. They do no I/O. This
package feeds them messages and events, and carries out the actions that they request.
"""

NEXT_RELEASE = "0.8.0"
"""Version of the upcoming release. The manifests and the Helm chart in deploy/kubernetes must use the same version."""


def installed_version() -> str:
    """Return the version of the files on disk, which an upgrade can replace under a running agent."""
    try:
        # setup.py and `make setup` write version.txt, because running git on import would slow down every command.
        with open(f"{__path__[0]}/version.txt", encoding="ascii") as file:
            return file.read().strip()
    except FileNotFoundError:
        return f"{NEXT_RELEASE}.dev0+unknown"


__version__ = installed_version()
