"""A cluster with a control plane and nodes, on one network or in clouds.

On one network, the nodes are n1 at 10.200.0.11, n2 at 10.200.0.12, and so on. The clouds get the nodes in turn: with
two, n1 and n3 are in the first, and n2 and n4 in the second. The nodes use the API server's public address.

The control plane runs on n1. Only a plain control plane on one network runs on the gateway, which is not a node. The
API server connects to each kubelet at the InternalIP of its node, even if it has no route there.
"""

import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Self

from tests.kubernetes import node as node_setup
from tests.kubernetes.clouds import Cloud, CloudKind, Clouds, OneToOneCloud
from tests.kubernetes.control import ControlPlane
from tests.kubernetes.folder import clusters_folder
from tests.kubernetes.image import store_with
from tests.kubernetes.installer import INSTALLERS, Installer
from tests.kubernetes.kubeadm import Kubeadm
from tests.kubernetes.kubeadm_images import kubeadm_images
from tests.kubernetes.network import GATEWAY, PREFIX6, Switch
from tests.kubernetes.node import Node
from tests.kubernetes.plain import PlainControlPlane
from tests.kubernetes.security_group import rules_of_guide
from tests.kubernetes.service import Services
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import Lab, LabError, Machine, remove_cgroups

NODES_S = 180.0
NODES = 3
"""The number of nodes in most tests."""


def cluster_name(suffix: str = "") -> str:
    """A name for a cluster of this process."""
    return f"wmtest{os.getpid()}{suffix}"


class Cluster:
    """A context manager that runs a cluster. When it is entered, the nodes are registered, but NotReady.

    With `beside`, its machines are connected to the network of that running cluster, which must end after this one. If
    that cluster is in clouds, this one needs `clouds` of its own.

    A security group allows the ports that the guide lists. With `is_bare`, it allows nothing, and the test creates the
    cluster itself: with kubeadm, for which the machines are prepared, or with `control.start`.
    """

    control: ControlPlane
    network: Switch | Clouds

    def __init__(
        self,
        nodes: int,
        *,
        name: str,
        images: Sequence[Path] = (),
        clouds: Sequence[CloudKind] | None = None,
        same_range: bool = False,
        beside: "Cluster | None" = None,
        installer: Installer = INSTALLERS["kubeadm"],
        report_s: int = 10,
        domain: str = "",
        is_bare: bool = False,
        say: Callable[[str], None] = lambda _: None,
    ) -> None:
        self.name = name
        self.store = Path()
        """The image store of containerd, which is copied to each node."""
        self.folder = clusters_folder() / name
        self.nodes: dict[str, Node] = {}
        self.clouds: list[Cloud | None] = []
        """None stands for a cloud whose machines have public addresses."""
        self._count = nodes
        self._images = images
        self._kinds = clouds or ()
        self._same_range = same_range
        self._is_bare = is_bare
        self._beside = beside
        self._port_before_first = 0
        self.installer = installer
        self._report_s = report_s
        self._suffix = domain and f".{domain}"
        """Of the names of the nodes."""
        self._say = say
        self._services: list[Services] = []
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            sweep_dead()
            sweep(self.name)
            self.folder.mkdir()
            (self.folder / "keeper").write_text(str(os.getpid()))
            self.lab = Lab()
            stack.callback(self._clean_up)
            stack.enter_context(self.lab)
            self._build()
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    # -- for tests and users --------------------------------------------------------------------------

    @property
    def internet(self) -> Clouds | None:
        """The network between the clouds; None if the cluster is on one network."""
        return self.network if isinstance(self.network, Clouds) else None

    @property
    def kubeadm(self) -> Kubeadm:
        """The control plane of a cluster that kubeadm has created."""
        assert isinstance(self.control, Kubeadm), "this cluster has a plain control plane"
        return self.control

    def kubectl(self, *arguments: str, stdin: str = "", check: bool = True, timeout_s: float = 120) -> str:
        """The output of kubectl."""
        return self.control.kubectl(*arguments, stdin=stdin, check=check, timeout_s=timeout_s).stdout

    def apply(self, manifest: str) -> None:
        self.kubectl("apply", "-f", "-", stdin=manifest)

    def add_host(self, name: str) -> Machine:
        """Add a machine that is not a node. Between clouds, it has a public address."""
        machine = self.lab.machine(name)
        self.network.attach(machine)
        return machine

    def cloud_of(self, name: str) -> Cloud | None:
        """The cloud of a node; None if no NAT translates its address."""
        return self.clouds[(_number(name) - 1) % len(self.clouds)] if self.clouds else None

    def public_address(self, name: str) -> str:
        """The address of a node as the other clouds see it."""
        node, cloud = self.nodes[name], self.cloud_of(name)
        return node.address if cloud is None else cloud.public_address(node.machine)

    def end_node(self, name: str, *, keep_disk: bool) -> None:
        """Switch a node off, without telling the API server."""
        node = self.nodes.pop(name)
        node.end()
        self.lab.machines.remove(node.machine)
        node.services.stop_all()
        if not keep_disk:
            node.forget()

    def start_node(self, name: str, *, with_kubelet: bool = True) -> Node:
        """Start a node. If an earlier node of this name has left its disk, this one uses it."""
        node = self._make_node(name)
        node.start_runtime()
        if with_kubelet:
            self.control.boot(node)
        return node

    def switch_off(self) -> None:
        """Cut the links of all nodes, so that they close no connection, and switch them off. Their disks stay."""
        for node in self.nodes.values():
            node.machine.ip("link", "set", "wan" if self.clouds and not self.cloud_of(node.name) else "eth0", "down")
        for name in list(self.nodes):
            self.end_node(name, keep_disk=True)

    def move_node(self, name: str, to: "Cluster") -> None:
        """Move a worker to a cluster that has no node of this name, with `kubeadm reset` and `kubeadm join`."""
        node = to.nodes[name] = self.nodes.pop(name)
        self.kubeadm.reset(node)
        self.kubectl("delete", "node", name)
        to.kubeadm.join(node)

    def wait_for_nodes(self, names: Sequence[str] | None = None) -> None:
        """Wait until these nodes (default: all) are registered."""
        wanted = set(names or self.nodes)
        wait_until(
            lambda: wanted <= set(self.kubectl("get", "nodes", "-o", "name", check=False).replace("node/", "").split()),
            seconds=NODES_S,
            what=f"the nodes {', '.join(sorted(wanted))} to register",
        )

    # -- construction ---------------------------------------------------------------------------------

    def _build(self) -> None:
        self.store = store_with([*self._images, *(kubeadm_images() if self.installer.runs_kubeadm else ())])
        self._say("the images are imported")
        (self.folder / "control").mkdir()
        self._make_network()
        nodes = [self._make_node(f"n{number}{self._suffix}") for number in range(1, self._count + 1)]
        for node in nodes:
            node.start_runtime()
        self._say("containerd runs on each node")
        self.control = self._make_control_plane(nodes[0])
        if self._is_bare:
            if self.installer.runs_kubeadm:
                self.kubeadm.prepare(nodes)
            return
        for cloud in self.clouds:
            if isinstance(cloud, OneToOneCloud):
                cloud.allow(rules_of_guide())
        self.control.start(nodes)
        self.wait_for_nodes()
        self._say("the nodes are registered")

    def _make_network(self) -> None:
        if self._beside is not None:
            self.network = self._beside.network
        else:
            self.network = Clouds(self.lab, same_range=self._same_range) if self._kinds else Switch(self.lab)
        if isinstance(self.network, Clouds):
            if not self._kinds or self._kinds[0] not in ("one-to-one", "none"):
                raise LabError("the first cloud has the control plane, so its kind must be one-to-one or none")
            self.clouds = [self.network.add_cloud(kind) for kind in self._kinds]
        elif self._kinds:
            raise LabError("a cluster in clouds cannot be beside one that is on a switch")
        else:
            self._port_before_first = self.network.reserve_ports()

    def _make_control_plane(self, first: Node) -> ControlPlane:
        public = self.public_address(first.name) if self.cloud_of(first.name) else None
        if self.installer.runs_kubeadm:
            return Kubeadm(first, self.folder, self.installer, report_s=self._report_s, public_address=public)
        machine, address = first.machine, first.address
        if isinstance(self.network, Switch) and self._beside is None:
            machine, address = self.network.machine, GATEWAY
        control = PlainControlPlane(
            machine, address, self.folder, self.installer, report_s=self._report_s, public_address=public
        )
        self._services.append(control.services)
        return control

    def _make_node(self, name: str) -> Node:
        """Create the machine of a node, and connect it to the network."""
        folder, cgroup = self.folder / "nodes" / name, f"{self.name}-{name}"
        machine = node_setup.make_machine(
            self.lab, name, folder, store=self.store, installer=self.installer, shared=[self.folder / "control"]
        )
        machine.write_file(node_setup.CONTAINERD_FILE, node_setup.containerd_configuration(self.installer))
        node_setup.make_cgroups(cgroup)
        services = Services(machine, self.folder / "log" / name)
        self._services.append(services)
        address, address6 = self._connect(machine)
        node = self.nodes[name] = Node(name, machine, address, services, cgroup, folder, address6)
        if self.installer.has_external_ips and isinstance(self.cloud_of(name), OneToOneCloud):
            node.external_address = self.public_address(name)
        return node

    def _connect(self, machine: Machine) -> tuple[str, str | None]:
        """Connect the machine of a node. Returns its IPv4 address, and its IPv6 address if it has one."""
        if isinstance(self.network, Switch):
            port, dual_stack = self._port_before_first + _number(machine.name), bool(self.installer.service_range6)
            address = self.network.plug_in(machine, port, dual_stack=dual_stack)
            return address, f"{PREFIX6}{port}" if dual_stack else None
        if cloud := self.cloud_of(machine.name):
            return self.network.connect(cloud, machine, 10 + _number(machine.name)), None
        return self.network.attach(machine), None

    def _clean_up(self) -> None:
        """Runs after the lab has killed the machines. Their processes end a moment later, and hold mounts till then."""
        pids = [machine.init_pid for machine in self.lab.machines]
        wait_until(lambda: not any(map(node_setup.is_running, pids)), what="the end of all machines")
        for services in self._services:
            services.stop_all()
        sweep(self.name)


def _number(node: str) -> int:
    return int(node.partition(".")[0][1:])


def sweep(name: str) -> None:
    """Remove the folders and control groups that a killed cluster of this name has left."""
    folder = clusters_folder() / name
    for node in folder.glob("nodes/*"):
        remove_cgroups(f"{name}-{node.name}")
    shutil.rmtree(folder, ignore_errors=True)


def sweep_dead() -> None:
    """Remove the folders and control groups of all clusters whose process has ended."""
    for keeper in clusters_folder().glob("*/keeper"):
        if (pid := keeper.read_text()) and not node_setup.is_running(int(pid)):
            sweep(keeper.parent.name)
