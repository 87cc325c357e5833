"""The fixture `engine`, which runs a test with the real Docker and with the real Podman, and lookups in containers."""

from contextlib import contextmanager

import pytest

from tests.toolkit.agent import share_secret, start_mesh
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.podman import podman_on
from tests.toolkit.resolvers import CLIENTS


@pytest.fixture(scope="module", params=["docker", pytest.param("podman", marks=pytest.mark.long)])
def engine(request):
    """`with engine(machine)` yields an `Engine` on that machine."""
    return {"docker": dockerd, "podman": podman_on}[request.param]


@contextmanager
def mesh_with(engine, one, other):
    """Yield the engines of two hosts in a new mesh."""
    share_secret(one, other)
    with engine(one) as first, engine(other) as second:
        start_mesh(one, other)
        yield first, second


def service(project, name):
    """The options that Compose gives a container."""
    label = "--label=com.docker.compose"
    return f"{label}.project={project}", f"{label}.service={name}", f"--network-alias={name}"


def ipv4(addresses):
    return {address for address in addresses if ":" not in address}


def finds(engine, name, *addresses, container="client", select=set):
    """Wait until the resolvers of musl and glibc find exactly these addresses, among those that `select` keeps."""
    expected, found = set(map(str, addresses)), {}

    def is_found(client):
        found[client] = select(engine("exec", container, client, name).stdout.split())
        return found[client] == expected

    try:
        wait_until(lambda: all(map(is_found, CLIENTS)), what=f"{name} at {expected}", seconds=60)
    except Exception as error:
        error.add_note(f"{container} found {found}")
        raise


def first_lookup(engine, client, name, *options):
    """Return the addresses that a new container gets if a lookup is the first thing that it does.

    A resolver would hide a lost query by repeating it, so each query must have got a response.
    """
    script = f"{client} {name}; busybox grep ^Udp: /proc/net/snmp"
    done = engine.run("--rm", *engine.dns, "--dns-option=timeout:20", *options, engine.image, "sh", "-c", script)
    *addresses, names, counts = done.stdout.splitlines()
    udp = dict(zip(names.split(), counts.split(), strict=True))
    assert udp["InDatagrams"] == udp["OutDatagrams"], f"{client} has lost a query for {name}"
    return set(addresses)
