"""The parts of `make test-all`, and the paths that each depends on.

tests/architecture/test_parts.py fails if a part imports or names a file that it does not list.
"""

import os
import re
import subprocess
from dataclasses import dataclass
from fnmatch import fnmatch
from functools import cached_property
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[2]

PART_MINUTES_MAX = 90
"""A part that takes longer has hung, or needs more shards."""

EVERYTHING = "."
SHARED_TEST_CODE = ("tests/conftest.py", "tests/toolkit")
_NOT_THE_PRODUCT = ("docs/", "tests/", ".ci/", ".github/")
_SELECTING = re.compile(
    r"WM_TEST_\w+|WEAVEMESH_(SEED|TEST_IMAGES|VM_KERNEL)|MAKEFLAGS|PYTEST_ADDOPTS|"
    r"CASES|HOSTS|KERNEL|ONLY|PLATFORMS|SPLIT|STEPS|WITHOUT"
)


@dataclass(frozen=True)
class Part:
    """A command, and what can change its outcome."""

    command: str
    paths: tuple[str, ...]
    """Its tests and the pages that they read. The product, its build and SHARED_TEST_CODE always count."""

    def depends_on(self, name):
        """A page that is only copied into a package does not count. The part platforms-release covers that."""
        if EVERYTHING in self.paths or not (name.startswith(_NOT_THE_PRODUCT) or name.endswith(".md")):
            return True
        if name.endswith(".md") and not name.startswith("docs/"):
            return name in self.paths
        if fnmatch(name, "tests/*/test_*.py") and self.command.startswith("make "):
            # No module imports a file of tests, so it matters only to the parts that run it.
            return any(fnmatch(name, word) or name.startswith(f"{word}/") for word in self._words)
        return f"{name}/".startswith(tuple(f"{path}/" for path in (*self.paths, *SHARED_TEST_CODE)))

    @cached_property
    def dry_run(self):
        """The commands that make would run."""
        command = ["sh", "-ec", f"{self.command} --dry-run"]
        return subprocess.check_output(command, cwd=PROJECT, env=without_selection(), text=True)

    @cached_property
    def _words(self):
        return {*re.findall(r"tests/[\w.*/-]+", self.dry_run), *(path for path in self.paths if path.endswith(".py"))}


def without_selection():
    """Return the environment without the variables with which a part would run other tests or another product."""
    return {name: value for name, value in os.environ.items() if not _SELECTING.fullmatch(name)}


def _part(arguments, *paths):
    return Part(f"make {arguments}", tuple(" ".join(paths).split()))


def _shards(name, count, arguments, *paths):
    """One failed test repeats its whole part, so a shard should take well under half an hour."""
    return {f"{name}-{number}": _part(f"{arguments} SHARD={number}/{count}", *paths) for number in range(1, count + 1)}


def _guides(names):
    return " ".join(f"docs/guides/{name}.md" for name in names.split())


_SAMPLES = "tests/unit"
_AGENTS = f"tests/e2e tests/kernel tests/bench tests/hosts {_SAMPLES} " + _guides(
    "docker nat-and-firewalls network-policy routes"
)
_REPEATED = f"{_AGENTS} tests/all/repeated.py"
_RELEASES = f"tests/released {_SAMPLES}"
_PLATFORMS = "tests/platforms README.md " + _guides("docker install")
_KUBERNETES = f"tests/kubernetes {_RELEASES} " + _guides("kubernetes kubernetes-distributions network-policy")
_CLUSTERS = f"{_KUBERNETES} tests/guides docs/start/kubernetes.md " + _guides(
    "clusters dns mesh-file migrating-from-weave-net monitoring nodes other-hosts secrets troubleshooting"
)

PARTS = {
    "quick": _part("demo test", EVERYTHING),
    "manual": _part("test-system-and-long IN='tests/guides tests/unit tests/architecture tests/golden'", EVERYTHING),
    "simulation": _part(
        "test-system-and-long IN='tests/simulation tests/property'", "tests/simulation tests/property", _SAMPLES
    ),
    "released": _part("test-system-and-long IN=tests/released", _RELEASES, "docs CHANGELOG.md"),
    "containers": _part("test-system-and-long IN=tests/containers", "tests/containers docs"),
    **_shards(
        "system", 9, "test-system-and-long IN='tests/e2e tests/histories tests/kernel'", _AGENTS, "tests/histories"
    ),
    "fleet": _part("test-fleet", "tests/e2e"),
    "docker": _part(
        "test-docker",
        _AGENTS,
        "tests/guides docs/reference/compose.md",
        _guides("container-runtimes dns self-hosting"),
    ),
    "hosts": _part("test-hosts", "tests/hosts", _RELEASES),
    "boot": _part("test-boot", "tests/boot tests/platforms"),
    "nat": _part("test-nat", "tests/e2e tests/kernel"),
    **_shards("wireguard-go", 3, "test-wireguard-go", _REPEATED),
    "histories": _part("test-histories", "tests/histories"),
    "fuzz": _part("fuzz", "tests/fuzz", _SAMPLES),
    "image": _part("test-image", "tests/image deploy/image/README.md"),
    "platforms-installing": _part("test-platforms ONLY=installing SPLIT=worksteal", _PLATFORMS),
    "platforms-others": _part(
        "test-platforms WITHOUT='installing release' SPLIT=loadfile",
        _PLATFORMS,
        _RELEASES,
        "tests/guides tests/kubernetes docs/start/hosts.md",
        _guides("automation container-hosts container-runtimes self-hosting"),
    ),
    "platforms-release": _part("test-platforms ONLY=release", EVERYTHING),
    "kernel-guests": _part("test-guests test-kernel-smoke", _AGENTS, "tests/vm"),
    **_shards("kernel", 9, "test-kernel", _REPEATED, "tests/vm"),
    "kernel-histories": _part("test-histories KERNEL=1", "tests/histories tests/vm"),
    "kubernetes-helm": _part("test-helm", EVERYTHING),
    **_shards("kubernetes-clusters", 4, "test-kubernetes-clusters", _CLUSTERS),
    "kubernetes-recipe": _part("test-kubernetes-recipe", _KUBERNETES),
    "kubernetes-upgrade": _part("test-kubernetes-upgrade", _KUBERNETES),
    "kubernetes-suite": _part("test-kubernetes-suite", _KUBERNETES),
    "kubernetes-emulated": _part("test-kubernetes-emulated", _KUBERNETES),
    "vagrant": _part(
        "test-vagrant",
        "tests/vagrant tests/vm/conftest.py tests/vm/__main__.py tests/platforms deploy/vagrant/README.md",
    ),
}
