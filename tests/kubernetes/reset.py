"""Uninstalls weavemesh from a cluster as described in the documentation, and checks that nothing is left."""

from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.product import NAMESPACE, Mesh, uninstalling_manifest
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import LabError, Machine

UNINSTALL_S = 120.0
_ANNOTATIONS = ("weavemesh.io/peer-", "weavemesh.io/address-", "weavemesh.io/ring-")


def begin_uninstall(mesh: Mesh) -> None:
    """The first steps: delete the agents, and start the removal on each node."""
    mesh.cluster.kubectl("-n", NAMESPACE, "delete", "daemonset", "weavemesh", "--cascade=foreground")
    mesh.cluster.apply(uninstalling_manifest())


def finish_uninstall(mesh: Mesh) -> None:
    """The other steps. All pods must be deleted first."""
    kubectl = mesh.cluster.kubectl
    kubectl("-n", NAMESPACE, "rollout", "status", "daemonset/weavemesh-uninstall", f"--timeout={UNINSTALL_S:g}s")
    kubectl("delete", "namespace", NAMESPACE)
    kubectl("delete", "clusterrole,clusterrolebinding", "weavemesh")
    kubectl("annotate", "nodes", "--all", *_ANNOTATIONS)


def forget_everything(mesh: Mesh) -> None:
    """Uninstall weavemesh from nodes without pods."""
    begin_uninstall(mesh)
    finish_uninstall(mesh)
    wait_until_clean(mesh)


def wait_until_clean(mesh: Mesh) -> None:
    """Wait until nothing of weavemesh is left on any node. LabError with the leftovers."""
    machines = [node.machine for node in mesh.cluster.nodes.values()]
    try:
        wait_until(lambda: not any(map(leftovers, machines)), what="clean nodes")
    except LabError as error:
        raise LabError(f"{error}: {[leftovers(machine) for machine in machines]}") from error


def leftovers(machine: Machine) -> list[str]:
    """All links, routes, rules, processes and files of weavemesh on a node."""
    links = [line.split()[1] for line in machine.ip("-o", "link").splitlines() if line.split()[1].startswith("wm")]
    routes = [line for family in ("-4", "-6") for line in _routes(machine, family)]
    rules = [line for line in machine.run("nft", "list", "tables").stdout.splitlines() if "weavemesh" in line]
    rules += [line for line in machine.run("iptables-save").stdout.splitlines() if "weavemesh" in line]
    programs = [f"process {pid}" for pid in machine.processes("wireguard-go|weavemesh kubernetes agent")]
    files = machine.run(
        *("find", "/var/lib/weavemesh", "/run/weavemesh", "/var/lib/cni", "/etc/cni/net.d", "/etc/systemd/system"),
        *{installer.cni_bin_dir for installer in INSTALLERS.values()},
        *("-not", "-type", "d", "-path", "*weavemesh*"),
        check=False,
    ).stdout.split()
    return [*links, *routes, *rules, *programs, *files]


def _routes(machine: Machine, family: str) -> list[str]:
    return machine.ip(family, "route", "show", "table", "all", "proto", "87").splitlines()
