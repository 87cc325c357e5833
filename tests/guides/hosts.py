"""Gives machines of the lab what the guides assume: a mesh, and Docker with images."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.toolkit.agent import SECRET_FILE, wait_until_well
from tests.toolkit.docker import Docker, dockerd
from tests.toolkit.lab import Machine, wait_until
from tests.toolkit.mesh_file import anchor_of

PAGE_OF_NGINX = "hello from the pod"

_IMAGES = {"nginx": "trap exit TERM; httpd -f -h /www & wait", "alpine": "sh"}
"""Their commands. Both are busybox."""


def copy_secret(first: Machine, *others: Machine) -> None:
    for machine in others:
        machine.write_file(SECRET_FILE, first.run("cat", SECRET_FILE).stdout)


def connect(first: Machine, *others: Machine) -> None:
    """Make a mesh of these hosts. The first one has the admin key."""
    first.weavemesh("up", "--init")
    copy_secret(first, *others)
    for machine in others:
        machine.weavemesh("up", first.name, f"--admin={anchor_of(first)}")
    wait_until_well(first, *others)


def wait_for_name(machine: Machine, name: str) -> None:
    """Wait until this host has heard of a container."""
    wait_until(lambda: f"\n{name} " in machine.weavemesh("ps", "--all").stdout, what=f"{name} on {machine.name}")


@contextmanager
def docker_with_images(machine: Machine, *options: str) -> Iterator[Docker]:
    with dockerd(machine, *options) as docker:
        for name, command in _IMAGES.items():
            docker("import", "-c", f"CMD {command}", "/run/image.tar", name)
        yield docker
