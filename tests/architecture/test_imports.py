"""The import contracts hold, and each of them finds a forbidden import."""

import shutil
import subprocess
import sys
from graphlib import TopologicalSorter
from pathlib import Path

import grimp
import pytest

PROJECT = Path(__file__).resolve().parents[2]
LINT_IMPORTS = Path(sys.executable).with_name("lint-imports")
IMPORTED = ("gossip", "ipam_crdt", "weavemesh")

BREACHES = {
    "gossip opens a socket": ("gossip/breach.py", "import socket\n"),
    "gossip reads a clock": ("gossip/breach.py", "import time\n"),
    "gossip imports ipam_crdt": ("gossip/breach.py", "import ipam_crdt\n"),
    "ipam_crdt draws randomness": ("ipam_crdt/breach.py", "from secrets import token_bytes\n"),
    "ipam_crdt runs an event loop": ("ipam_crdt/breach.py", "import asyncio\n"),
    "ipam_crdt logs": ("ipam_crdt/breach.py", "import logging\n"),
    "ipam_crdt imports the agent": ("ipam_crdt/breach.py", "import weavemesh\n"),
    "the tunnel plan starts a process": ("weavemesh/mesh/tunnel/plan.py", "import subprocess\n"),
    "the path finder opens a socket": ("weavemesh/mesh/connectivity/finding/path_finder.py", "import socket\n"),
    "the prober imports the path finder": (
        "weavemesh/mesh/connectivity/probing/breach.py",
        "import weavemesh.mesh.connectivity.finding.path_finder\n",
    ),
    "tunnel imports pods": ("weavemesh/mesh/tunnel/breach.py", "import weavemesh.containers.pods.model\n"),
    "pods import the CNI plugin": ("weavemesh/containers/pods/breach.py", "import weavemesh.containers.cni.frame\n"),
    "domains import policies": ("weavemesh/policy/domains/breach.py", "import weavemesh.policy.model\n"),
    "a package has no layer": ("weavemesh/mesh/breach.py", "\n"),
    "base imports the agent": ("weavemesh/base/breach.py", "import weavemesh.agent.agent\n"),
    "the command line uses netlink": ("weavemesh/cli/breach.py", "import weavemesh.linux.netlink.sockets\n"),
    "the CNI plugin uses netlink": ("weavemesh/containers/cni/breach.py", "import weavemesh.linux.wireguard.kernel\n"),
}


def lint(folder):
    return subprocess.run(
        [LINT_IMPORTS, "--no-cache"],
        cwd=folder,
        capture_output=True,
        text=True,
        check=False,
        env={"PYTHONPATH": str(folder)},
    )


@pytest.fixture
def tree(tmp_path):
    """A copy of the source that a test may change."""
    for package in IMPORTED:
        shutil.copytree(PROJECT / package, tmp_path / package, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(PROJECT / "pyproject.toml", tmp_path)
    return tmp_path


@pytest.mark.slow
def test_import_contracts_hold(tree):
    result = lint(tree)
    assert result.returncode == 0, result.stdout


def test_no_module_imports_itself_through_others():
    """Imports inside functions and for type checkers count, too."""
    graph = grimp.build_graph(*IMPORTED, cache_dir=None)
    TopologicalSorter({module: graph.find_modules_directly_imported_by(module) for module in graph.modules}).prepare()


@pytest.mark.long
@pytest.mark.parametrize("breach", BREACHES)
def test_each_forbidden_import_is_found(tree, breach):
    file, line = BREACHES[breach]
    with (tree / file).open("a") as module:
        module.write(line)
    result = lint(tree)
    assert result.returncode != 0, "the breach was not found"
    assert file.removesuffix(".py").replace("/", ".") in result.stdout, result.stdout
