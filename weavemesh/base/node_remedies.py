"""Advice for Kubernetes nodes that several problems and commands share.

Remedies are written for plain hosts. On a node, Kubernetes starts the agent, and there is no service or file to edit.
Each `Code` declares what differs there. Errors without a code of their own use `own_pod.with_node_note`.
"""

from typing import Final

RESTART: Final = "delete an agent's pod to restart it"
_DAEMONSET: Final = "the DaemonSet starts the agents and has their options; see docs/guides/kubernetes.md"
_UNINSTALL: Final = "uninstall weavemesh as docs/guides/kubernetes.md describes, or remove a node with `kubectl delete`"
TARGETS: Final = "agents connect to the nodes and to the hosts in WEAVEMESH_TARGETS of the DaemonSet"
MESH_FILE: Final = "the mesh file is applied on a plain host"
GIVE_ADMIN_KEY: Final = "set WEAVEMESH_ADMIN of the DaemonSet (Helm: options.admin) to the public admin key"
RESET: Final = "create the file /var/lib/weavemesh/reset-requested on the node and delete the agent's pod"
NEW_HOST: Final = "the agent starts again as a new host by itself; then delete the other pods of this node"
DELETE_POD: Final = "delete the pod, because a restarted container keeps its network"
RANGES: Final = "the ranges are WEAVEMESH_IPALLOC_RANGE and WEAVEMESH_IPALLOC_RANGE6 in the DaemonSet"
DIRECTORIES: Final = "the agent's directories are hostPath volumes of the DaemonSet"
ENDPOINT: Final = "run `kubectl annotate node NODE weavemesh.io/endpoint=ADDRESS`, and delete its agent's pod"

INSTEAD: Final = {
    "up": _DAEMONSET,
    "set": _DAEMONSET,
    "stop": f"the DaemonSet keeps the agents running; {RESTART}",
    "down": _UNINSTALL,
    "uninstall": _UNINSTALL,
    "cni": "each agent installs the CNI plugin when its pod starts",
    "connect": TARGETS,
    "forget": TARGETS,
    "secret": "the cluster secret is in the Secret `weavemesh`; change it as docs/guides/secrets.md describes",
    "expel": "cut the node off, delete it, and rotate the secret, as docs/guides/secrets.md describes",
    "compose": "the kubelet starts the containers; use Compose on a plain host",
    "apply": f"policies are objects for `kubectl apply`, and {MESH_FILE}",
    "admin": GIVE_ADMIN_KEY,
}
"""Maps each `weavemesh` command that does not apply on Kubernetes to advice on what to do there instead."""

OTHER_AGENT: Final = (
    "on Kubernetes, only the DaemonSet may run an agent; stop the other one on the node itself, for example with "
    "`systemctl disable --now weavemesh`"
)


def option(*names: str) -> str:
    """Say where these agent options are set on Kubernetes.

    >>> option("no-dns")
    '--no-dns is WEAVEMESH_NO_DNS in the DaemonSet (Helm: options.no-dns)'
    """
    return "; ".join(
        f"--{name} is WEAVEMESH_{name.upper().replace('-', '_')} in the DaemonSet (Helm: options.{name})"
        for name in names
    )
