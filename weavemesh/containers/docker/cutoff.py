"""Cuts the mesh's Docker containers off from Docker's bridges while the host has no rules for them. All calls block.

Without the rules, a container would evade its policy, and its packets for the mesh would follow its default route in
plaintext. Its bridge ports are therefore taken down and marked with an alias. This needs neither dockerd nor an agent.
The functions raise OSError if a netlink request fails.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.containers.cni.manual_attachment import docker_attachment
from weavemesh.containers.docker.codes import CONTAINER_CUT_OFF
from weavemesh.containers.pods.model import DOCKER_IDENT, pod_link_of
from weavemesh.linux.netlink.veths import Veth, bridge_ports_beside, set_state, veths

_ALIAS: Final = "cut off by weavemesh:"


def cut_off(*, is_temporary: bool) -> list[str]:
    """Take down the bridge ports of the mesh's Docker containers, and return messages that name the containers."""
    ends, names = veths(), set()
    for pod in filter(None, (pod_link_of(name, end.alias) for name, end in ends.items())):
        uses_driver = (pod.ident or "").startswith(DOCKER_IDENT)
        if uses_driver or docker_attachment(pod.ident or ""):
            for port in bridge_ports_beside(pod.host_ifname, ends).values():
                set_state(port, is_up=False, alias=_ALIAS + (pod.label if uses_driver and is_temporary else ""))
                names.add(pod.display_name)
    until = "the next `weavemesh up`" if is_temporary else "they are restarted"
    return [f"cut off from Docker's bridges until {until}: {', '.join(sorted(names))}"] if names else []


def waiting_containers() -> set[str]:
    """Return the names of the containers that `down` has cut off while they were in a Docker network of the mesh."""
    return {end.alias.removeprefix(_ALIAS) for end in veths().values() if is_cut_off(end)}


def problems() -> Iterator[Problem]:
    for name in sorted(waiting_containers()):
        sentence = f"{name or 'a container'} is still cut off from Docker's bridges"
        yield CONTAINER_CUT_OFF(sentence, remedy="if this persists, restart it", subject=name)


def is_cut_off(port: Veth) -> bool:
    return port.alias.startswith(_ALIAS)


def reconnect(ports: Iterable[Veth]) -> None:
    """Bring up bridge ports that were cut off. The rules for their containers must be in place."""
    for port in ports:
        set_state(port, is_up=True, alias="")
