"""Adapts remedies (the advice printed with a problem) to Kubernetes nodes. This module does no I/O.

Remedies are written for hosts outside Kubernetes. On a node, Kubernetes starts the agent, and there is no systemd
service, options file or secret file to edit. A few problems therefore have a separate remedy for nodes.

Any other remedy keeps its text, because the host to be fixed may be another host of the mesh, outside Kubernetes. If
such a remedy mentions a command or option that differs on a node, a note is appended.
"""

import re
from typing import Final

_RESTART: Final = "delete an agent's pod to restart it"
_DAEMONSET: Final = "the DaemonSet starts the agents and has their options; see docs/guides/kubernetes.md"
_UNINSTALL: Final = "uninstall weavemesh as docs/guides/kubernetes.md describes, or remove a node with `kubectl delete`"
_TARGETS: Final = "agents connect to the nodes and to the hosts in WEAVEMESH_TARGETS of the DaemonSet, so change those"
_MESH_FILE: Final = "policies are objects for `kubectl apply`, and the mesh file is applied on a plain host"
GIVE_ADMIN_KEY: Final = "set WEAVEMESH_ADMIN of the DaemonSet (Helm: options.admin) to the public admin key"
_RESET: Final = "create the file /var/lib/weavemesh/reset-requested on the node and delete the agent's pod"
_NEW_HOST: Final = "the agent starts again as a new host by itself; then delete the other pods of this node"

INSTEAD: Final = {
    "up": _DAEMONSET,
    "set": _DAEMONSET,
    "stop": f"the DaemonSet keeps the agents running; {_RESTART}",
    "down": _UNINSTALL,
    "uninstall": _UNINSTALL,
    "cni": "each agent installs the CNI plugin when its pod starts",
    "connect": _TARGETS,
    "forget": _TARGETS,
    "secret": "the cluster secret is in the Secret `weavemesh`; change it as docs/guides/cluster-secret.md describes",
    "expel": "cut the node off, delete it, and rotate the secret, as docs/guides/compromised-host.md describes",
    "compose": "the kubelet starts the containers; use Compose on a plain host",
    "apply": _MESH_FILE,
    "admin": GIVE_ADMIN_KEY,
}
"""Maps each `weavemesh` command that does not apply on Kubernetes to advice on what to do there instead."""

BY_CODE: Final = {
    "has-left": _NEW_HOST,
    "copied-host": _NEW_HOST,
    "duplicate-identity": "an agent on a copied node starts again as a new host by itself; if the problem stays for "
    "more than two minutes, somebody else may have this host's key: see docs/guides/compromised-host.md",
    "other-mesh": "if only some nodes are in the wrong mesh, run `kubectl weavemesh reset --on NODE,...`; to move this "
    "whole cluster to the other mesh, set WEAVEMESH_OBSERVER=yes and WEAVEMESH_TARGETS=HOST in the DaemonSet, wait for "
    "the rollout, and run `kubectl weavemesh reset --on all`; then delete the pods of the nodes that were reset; "
    "a plain host moves to this mesh with `weavemesh reset` and `weavemesh up NODE` there",
    "other-range": "set WEAVEMESH_IPALLOC_RANGE and WEAVEMESH_IPALLOC_RANGE6 in the DaemonSet as on the other "
    f"hosts; to make a node give up a wrong range, {_RESET}, and then its other pods",
    "ring-unusable": f"restore /var/lib/weavemesh on the node from a backup; or {_RESET}, and then its other pods",
    "key-damaged": f"restore that file on the node from a backup; or {_RESET}, and then its other pods",
    "secret-unusable": "correct the Secret `weavemesh`, which needs the secret of the mesh, or 32 random bytes in "
    "base64 for a new mesh; to keep a weak secret, set WEAVEMESH_FORCE_WEAK_SECRET=yes in the DaemonSet",
    "wrong-secret": "compare `weavemesh secret fingerprint` with a host that you trust, and correct the outdated side: "
    "the Secret `weavemesh` of a cluster, which reaches its nodes within two minutes, or a plain host with a new "
    "invitation; never copy the secret of a host that may have been excluded",
    "missing-package": "use the unchanged image of a release, which has all packages",
}
"""Maps a problem code to the remedy that is shown on Kubernetes nodes in place of the problem's usual remedy."""

OTHER_AGENT: Final = (
    "on Kubernetes, only the DaemonSet may run an agent; stop the other one on the node itself, for example with "
    "`systemctl disable --now weavemesh`"
)

_VARIABLES: Final = (
    *("port", "mtu", "datapath", "ipalloc-range", "ipalloc-range6", "no-dns", "no-kubelet-forwarding"),
    *("route", "policy-from", "rotate-key-every", "log-file", "force-weak-secret", "observer", "cluster-name"),
    *("proxy", "expect-tcp", "no-relay", "no-masquerade"),
)
"""Command-line options that are set through the DaemonSet's environment variables on Kubernetes. A remedy that mentions
such an option gets a note that names the variable.
"""
_OPTIONS: Final = {
    **{
        name: f"--{name} is WEAVEMESH_{name.upper().replace('-', '_')} of the DaemonSet (Helm: options.{name})"
        for name in _VARIABLES
    },
    "advertise": "set a node's address with `kubectl annotate node NODE weavemesh.io/endpoint=ADDRESS`, and "
    "delete its agent's pod",
    "interface": "--interface is WEAVEMESH_INTERFACE of the DaemonSet, and an argument of weavemesh-wireguard",
    "metrics-addr": "set WEAVEMESH_METRICS_ADDR of the DaemonSet to another address, or to none",
    "initial-peers": "the agents elect the node that creates the mesh",
    **dict.fromkeys(("state-dir", "run-dir"), "the agent's directories are hostPath volumes of the DaemonSet"),
    **dict.fromkeys(("bin-dir", "conf-dir"), "use --cni-bin-dir and --cni-conf-dir of `weavemesh manifest`"),
}
_PHRASES: Final = {
    r"systemctl \w+ weavemesh|options file": _DAEMONSET,
    r"[Rr]estart (the|its|their) agent(?!'s| of that host with)": _RESTART,
    r"[Rr]estart (the|its|these) container": "delete the pod, because a restarted container keeps its network",
}
_COMMAND: Final = re.compile(r"`weavemesh\s(?:--on \S+ )?(?!secret fingerprint)([a-z-]+)")
_OPTION_OUTSIDE_COMMAND: Final = re.compile(r"`[a-z][^`]*`|(?<![\w-])--([a-z][a-z0-9-]*)")
_IS_FOR_NODES: Final = re.compile(r"Kubernetes|DaemonSet|Helm|kubectl")


def for_node(remedy: str, *, code: str = "") -> str:
    """Return the remedy adapted to a Kubernetes node. The function is idempotent."""
    notes = notes_for(remedy)
    return BY_CODE.get(code) or (f"{remedy}; on Kubernetes, {'; '.join(notes)}" if notes else remedy)


def notes_for(text: str) -> list[str]:
    """Return notes that explain the Kubernetes equivalents of the commands and options that `text` mentions.

    The result is empty if `text` is already written for Kubernetes.
    """
    if _IS_FOR_NODES.search(text):
        return []
    notes = [
        *(INSTEAD.get(command) for command in _COMMAND.findall(text)),
        *(_OPTIONS.get(option) for option in _OPTION_OUTSIDE_COMMAND.findall(text)),
        *(note for phrase, note in _PHRASES.items() if re.search(phrase, text)),
    ]
    return list(dict.fromkeys(filter(None, notes)))
