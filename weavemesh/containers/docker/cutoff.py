"""Cuts the mesh's Docker containers off from Docker's bridges while the host has no rules for them. All calls block.

Without the rules, a container would evade its policy, and its packets for the mesh would follow its default route in
plaintext. Its bridge ports are therefore taken down and marked with an alias. This needs neither dockerd nor an agent.
The functions raise OSError if a netlink request fails.
"""

from collections.abc import Iterable, Iterator

from weavemesh.base.problem import Problem
from weavemesh.containers.docker import cutoff_plan
from weavemesh.containers.pods.codes import CONTAINER_CUT_OFF
from weavemesh.linux.netlink.veths import Veth, set_state, veths


def cut_off(*, is_temporary: bool) -> list[str]:
    """Take down the bridge ports of the mesh's Docker containers, and return messages that name the containers."""
    cuts = cutoff_plan.cuts(veths(), is_temporary=is_temporary)
    for cut in cuts:
        set_state(cut.port, is_up=False, alias=cut.alias)
    names = sorted({cut.container for cut in cuts})
    until = "the next `weavemesh up`" if is_temporary else "they are recreated"
    return [f"cut off from Docker's bridges until {until}: {', '.join(names)}"] if names else []


def waiting_containers() -> set[str]:
    """Return the names of the containers that `down` has cut off while they were in a Docker network of the mesh."""
    return cutoff_plan.waiting_containers(veths())


def problems() -> Iterator[Problem]:
    for name in sorted(waiting_containers()):
        sentence = f"{name or 'a container'} is still cut off from Docker's bridges"
        yield CONTAINER_CUT_OFF(sentence, remedy="if this persists, restart it", subject=name)


def reconnect(ports: Iterable[Veth]) -> None:
    """Bring up bridge ports that were cut off. The rules for their containers must be in place."""
    for port in ports:
        set_state(port, is_up=True, alias="")
