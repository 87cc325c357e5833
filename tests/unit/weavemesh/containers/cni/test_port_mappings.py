import pytest

from tests.unit.weavemesh.containers.cni.fakes import call, config
from weavemesh.containers.cni.request import decode
from weavemesh.containers.cni.result import CniError, ErrorCode
from weavemesh.mesh.directory.model import PublishedPort

FROM_CONTAINERD = {"HostPort": 8080, "ContainerPort": 80, "Protocol": "udp", "HostIP": ""}


def decoded(command, *, is_ipam=False, **changes):
    return decode(call(command, config(runtimeConfig={"portMappings": [FROM_CONTAINERD | changes]}), is_ipam=is_ipam))


@pytest.mark.parametrize(
    ("given", "addresses"),
    [("", {"0.0.0.0", "::"}), ("0.0.0.0", {"0.0.0.0"}), ("127.0.0.1", {"127.0.0.1"}), ("FD00:0::1", {"fd00::1"})],
)
def test_a_host_port_has_both_families_unless_it_has_an_address(given, addresses):
    expected = {PublishedPort("udp", address, 8080, 80, passes_firewall=True) for address in addresses}
    assert set(decoded("ADD", HostIP=given).ports) == expected


@pytest.mark.parametrize("change", [{"HostPort": 65536}, {"ContainerPort": 0}, {"Protocol": "icmp"}, {"HostIP": "n1"}])
def test_an_invalid_host_port_fails_only_the_add(change):
    with pytest.raises(CniError, match="host port") as caught:
        decoded("ADD", **change)
    assert caught.value.code is ErrorCode.INVALID_CONFIG
    assert decoded("DEL", **change).ports == ()


def test_the_ipam_plugin_leaves_the_ports_to_its_caller():
    assert decoded("ADD", is_ipam=True).ports == ()
