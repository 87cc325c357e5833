"""Chooses pod labels that survive a redeployment, for use in the policy rules that weavemesh suggests to the user.

This module does no I/O.
"""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final

CONTROLLER_LABELS: Final = frozenset(
    (
        "controller-revision-hash",
        "pod-template-generation",
        "pod-template-hash",
        "controller-uid",
        "batch.kubernetes.io/controller-uid",
        "job-name",
        "batch.kubernetes.io/job-name",
    )
)
"""Labels that controllers use to find their pods. They differ for every Deployment revision and every Job, so
publishing them would make each host's document much larger.
"""
_PREFERRED_KEYS: Final = (
    ("app.kubernetes.io/name",),
    ("app",),
    ("k8s-app",),
    ("com.docker.compose.project", "com.docker.compose.service"),
    ("com.docker.compose.service",),
    ("com.docker.swarm.service.name",),
)
"""Label keys that are commonly used in selectors, in order of preference."""
_TOOL_KEY: Final = re.compile(
    r"(com\.docker|desktop\.docker|io\.podman|io\.buildah|io\.containers|io\.containerd|io\.cri-containerd|nerdctl"
    r"|org\.opencontainers|org\.label-schema|com\.redhat|io\.k8s|io\.openshift|io\.kubernetes|traefik)[./]"
    r"|.*\b(batch|statefulset|apps|topology)\.kubernetes\.io/|.*\bistio\.io/|helm\.sh/|weavemesh\.io/|podman_",
    re.IGNORECASE,
)
"""Matches label keys that runtimes, controllers and image builders set."""
_UNSTABLE_KEY_WORD: Final = re.compile(
    "build|chart|checksum|commit|created|date|deployed|digest|generation|git|hash|id|index|job|managed|number|ref"
    "|release|rev|revision|sha|tag|time|timestamp|uid|uuid|vcs|version"
    "|architecture|authors?|description|distribution|heritage|license|maintainer|summary|url|vendor",
    re.IGNORECASE,
)
"""Matches words in a label's key that make the label unsuitable for a selector.

They suggest that the value changes between deployments, or that the label is inherited from the container image.
"""
_VALUE: Final = re.compile(r"[A-Za-z0-9][\w.-]{0,62}")
"""Matches label values that Kubernetes allows.

Labels with other values are not suggested for selectors, because those values tend to be descriptions or paths.
"""
_UNSTABLE_VALUE: Final = re.compile(r"(?=[a-f]*\d)[0-9a-f]{7}|\d\.\d|\d{4}-\d\d|^v\d")
"""Matches label values that look like a hash, a version or a date."""


def stable_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Return the labels best suited for a selector.

    The result is empty if every label is likely to change between deployments or to come from the container image.
    """
    for keys in _PREFERRED_KEYS:
        if all(labels.get(key) for key in keys):
            return {key: labels[key] for key in keys}
    # Red Hat images carry a `name` label, which identifies the image and not the container.
    others = [key for key in labels if key != "name" or "com.redhat.component" not in labels]
    stable = [key for key in others if _is_stable(key, labels[key])]
    return {key: labels[key] for key in sorted(stable, key=lambda key: (key != "name", key))[:1]}


def selectable_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Return all labels that are suitable for a selector, best first."""
    return stable_labels(labels) | {key: value for key, value in labels.items() if _is_stable(key, value)}


def _is_stable(key: str, value: str) -> bool:
    return _is_stable_key(key) and _VALUE.fullmatch(value) is not None and not _UNSTABLE_VALUE.search(value)


# `ps --all` asks about the labels of every pod in the mesh, which share a few keys.
@lru_cache(maxsize=1024)
def _is_stable_key(key: str) -> bool:
    words = re.findall(r"[A-Z]?[a-z]+|[A-Z]+", key.rpartition("/")[2])
    return not _TOOL_KEY.match(key) and not any(map(_UNSTABLE_KEY_WORD.fullmatch, words))
