"""Which containers `status` names because Docker may not forward their DNS queries."""

import msgspec
import pytest

from weavemesh.containers.docker.engine_api import Container
from weavemesh.containers.docker.internal_networks import notes


def noted(*, networks=("back",), dns=("169.254.1.1",), mount="/data", version="20.10.24+dfsg1"):
    described = {
        "Id": "1",
        "Name": "/db",
        "State": {},
        "HostConfig": {"Dns": dns},
        "NetworkSettings": {"Networks": dict.fromkeys(networks)},
        "Mounts": [{"Destination": mount}],
    }
    return list(notes([msgspec.convert(described, Container)], internal_networks={"back"}, docker_version=version))


def test_an_internal_container_is_named_with_the_remedy():
    (note,) = noted()
    assert "so db might not find the mesh's names; use Docker 26.1.3" in note


@pytest.mark.parametrize(
    "difference",
    [
        {"version": "26.1.3"},
        {"version": ""},
        {"networks": ["back", "bridge"]},
        {"networks": []},
        {"dns": None},
        {"mount": "/etc/resolv.conf"},
    ],
)
def test_other_containers_get_no_note(difference):
    assert noted(**difference) == []
