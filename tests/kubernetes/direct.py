"""Creates pods through the container runtime of a node, without the kubelet and the API server."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.kubernetes.node import Node
from tests.toolkit.cri import Cri, Sandbox


@contextmanager
def made_directly(node: Node, count: int) -> Iterator[list[Sandbox]]:
    """Create this number of pod sandboxes, and remove them afterwards.

    The kubelet is stopped meanwhile, because it removes pods that the API server does not know.
    """
    made: list[Sandbox] = []
    node.services.stop("kubelet")
    try:
        with Cri(node.socket, cgroup=node.cgroup) as runtime:
            try:
                for number in range(count):
                    made.append(runtime.run_sandbox(f"direct{number}"))  # noqa: PERF401 - one by one
                yield made
            finally:
                for sandbox in made:
                    runtime.stop_sandbox(sandbox)
                    runtime.remove_sandbox(sandbox)
    finally:
        node.services.start_again("kubelet")
