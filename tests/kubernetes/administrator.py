"""Runs the commands of a guide, as the administrator of a cluster does."""

import shlex
import subprocess
from collections.abc import Sequence
from pathlib import Path

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.folder import PROJECT
from tests.kubernetes.image import name_of, project_image
from tests.kubernetes.programs import program
from tests.toolkit.lab import BIN, LabError, Machine
from tests.toolkit.pages import blocks

GUIDE = "docs/guides/kubernetes.md"
DISTRIBUTIONS = "docs/guides/kubernetes-distributions.md"
APPLY_MANIFEST, CREATE_SECRET, APPLY_OWN_NODE, _ = (block.text for block in blocks(GUIDE, "Install"))
"""The steps of the guide's installation. Each recipe replaces the first, and links to the others."""


class Administrator:
    """A shell with kubectl, Helm, ssh to the nodes, and weavemesh.

    kubectl and Helm run on the control plane's machine. On a `workstation`, they need ~/.kube/config.
    """

    def __init__(self, cluster: Cluster, folder: Path, *, workstation: Machine | None = None) -> None:
        self._folder = folder
        self._programs = folder / "bin"
        self._programs.mkdir(parents=True)
        control = cluster.control
        self.kubeconfig = control.kubeconfig if workstation is None else folder / ".kube" / "config"
        machine = workstation or control.machine
        for name in ("kubectl", "helm"):
            self._write(name, f'exec nsenter -t {machine.init_pid} -n -- {shlex.quote(program(name))} "$@"')
        # Between releases, `weavemesh manifest` names the image of its own commit, which may not be the one in dist/.
        image = f'[ "$1" != manifest ] || set -- "$@" --image {name_of(project_image())}'
        self._write("weavemesh", f'{image}\nexec {BIN / "weavemesh"} "$@"')
        hosts = "\n".join(_host(name, node.machine) for name, node in cluster.nodes.items())
        # Like ssh, this passes its arguments to a shell on the node.
        script = f'host=$1; shift\ncase "$host" in\n{hosts}\n*) echo "no host $host" >&2; exit 255;; esac'
        self._write("ssh", script)
        (folder / "deploy").symlink_to(PROJECT / "deploy")

    def run(self, commands: str, *, timeout_s: float = 400) -> str:
        """The output of these commands. LabError if one fails."""
        done = subprocess.run(
            ["sh", "-e", "-c", commands],
            cwd=self._folder,
            env={
                "PATH": f"{self._programs}:{BIN}:/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin",
                "HOME": str(self._folder),
                "KUBECONFIG": str(self.kubeconfig),
            },
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )
        if done.returncode != 0:
            raise LabError(f"{commands}→ {done.returncode}\n{done.stdout}{done.stderr}")
        return done.stdout

    def follow_recipe(self, installer: str, *options: str) -> None:
        """Install weavemesh with the recipe under this heading and these further options, and create the secret."""
        (recipe,) = blocks(DISTRIBUTIONS, installer)
        self.run(with_options(recipe.text, options) + CREATE_SECRET)

    def _write(self, name: str, script: str) -> None:
        (self._programs / name).write_text(f"#!/bin/sh\n{script}\n")
        (self._programs / name).chmod(0o755)


def with_options(commands: str, options: Sequence[str]) -> str:
    """Add options to `weavemesh manifest` in these commands."""
    return commands.replace("weavemesh manifest", shlex.join(["weavemesh", "manifest", *options]))


def _host(name: str, machine: Machine) -> str:
    return f'root@{name}) exec {shlex.join(machine.command("sh", "-c"))} "$*";;'
