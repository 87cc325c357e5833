"""The folders for programs, images and clusters, in the user's cache."""

import os
from pathlib import Path

CACHE_VARIABLE = "WEAVEMESH_KUBERNETES_CACHE"
PROJECT = Path(__file__).resolve().parents[2]
HERE = Path(__file__).resolve().parent


def cache_folder() -> Path:
    """The folder that contains all others."""
    base = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    folder = Path(os.environ.get(CACHE_VARIABLE) or Path(base) / "weavemesh" / "kubernetes")
    folder.mkdir(parents=True, exist_ok=True)
    return folder.resolve()


def images_folder() -> Path:
    """Image stores of containerd."""
    return _made("images")


def clusters_folder() -> Path:
    """A folder for each running cluster."""
    return _made("clusters")


def emulated_folder() -> Path:
    """The kernel of emulated nodes."""
    return _made("emulated")


def clients_folder() -> Path:
    """The official clients of several releases of Kubernetes."""
    return _made("clients")


def _made(name: str) -> Path:
    folder = cache_folder() / name
    folder.mkdir(exist_ok=True)
    return folder
