"""What the two kinds of control plane have in common: that of kubeadm, and the plain one that is started by hand."""

import subprocess
from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from tests.kubernetes.node import Node
from tests.kubernetes.programs import program
from tests.kubernetes.suite_build import suite_program
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import Machine

API_S = 180.0


class ControlPlane(ABC):
    """Runs a control plane and kubectl on one machine, and makes other machines its nodes."""

    def __init__(self, machine: Machine, address: str, folder: Path, *, public_address: str | None) -> None:
        self.machine = machine
        self.address = address
        """The address on the machine's interface. Without ExternalIPs, the Service `kubernetes` leads there."""
        self.public_address = public_address
        """The address of its 1:1 NAT, which kubelets and kubectl use; None without one."""
        self.kubeconfig = folder / "control" / "admin.kubeconfig"
        self._kubectl_cache = folder / "control" / "kubectl"

    @abstractmethod
    def start(self, nodes: Sequence[Node]) -> None:
        """Create the cluster with these nodes, on which containerd runs."""

    @abstractmethod
    def boot(self, node: Node) -> None:
        """Start the kubelet of a node that was switched on later. A new node joins the cluster."""

    @abstractmethod
    def stop_api(self) -> None:
        """Stop only the API server."""

    @abstractmethod
    def start_api(self) -> None:
        """Start the API server again, and wait until it is ready."""

    @abstractmethod
    def kubeconfig_of(self, user: str, *, groups: Sequence[str] = ()) -> str:
        """Return a kubeconfig file for a user with these groups."""

    def wait_for_api(self) -> None:
        wait_until(self._is_ready, seconds=API_S, what="the API server")

    def kubectl(
        self, *arguments: str, stdin: str = "", check: bool = True, timeout_s: float = 120
    ) -> subprocess.CompletedProcess[str]:
        """Run kubectl as the administrator."""
        return self.machine.run(*self.kubectl_command(*arguments), stdin=stdin, check=check, timeout_s=timeout_s)

    def kubectl_command(self, *arguments: str) -> list[str]:
        """The command that runs kubectl on this machine."""
        return [program("kubectl"), f"--kubeconfig={self.kubeconfig}", f"--cache-dir={self._kubectl_cache}", *arguments]

    def e2e(self, *options: str, timeout_s: float) -> subprocess.CompletedProcess[str]:
        """Run Kubernetes' own end-to-end tests of networks."""
        command = [
            *(str(suite_program("e2e")), f"--kubeconfig={self.kubeconfig}", f"--kubectl-path={program('kubectl')}"),
            # Do not wait for the secrets of service accounts. Newer releases of Kubernetes do not create them.
            *("--e2e-verify-service-account=false", "--ginkgo.noColor"),
        ]
        return self.machine.run(*command, *options, check=False, timeout_s=timeout_s)

    def _is_ready(self) -> bool:
        return self.kubectl("get", "--raw", "/readyz", check=False).stdout.startswith("ok")
