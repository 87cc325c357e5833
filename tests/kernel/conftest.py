"""Hosts in network namespaces, in which the tests call parts of the agent."""

import pytest

from tests.toolkit.agent import SECRET_FILE
from tests.toolkit.tunnel import DATAPATHS, missing, tunnel_hosts
from weavemesh.credentials.cluster_secret import ClusterSecret


@pytest.fixture
def machine(lab):
    """A host without a network connection."""
    return lab.machine("host")


@pytest.fixture
def host(pair):
    """A host that is connected to another one: its eth0 has 192.0.2.1/24."""
    return pair[0]


@pytest.fixture(scope="module")
def host_with_agent(module_lab):
    """A host with a running agent without peers. All tests of a module share it."""
    machine = module_lab.machine("host")
    machine.write_file(SECRET_FILE, ClusterSecret.generate().text())
    machine.weavemesh("up")
    return machine


@pytest.fixture(params=DATAPATHS)
def datapath(request, lab):
    """Each data path that this machine supports."""
    assert lab
    chosen = request.param
    if reason := missing(chosen):
        pytest.skip(reason)
    return chosen


@pytest.fixture
def ends(datapath, pair):
    """Two connected hosts, without tunnels yet."""
    with tunnel_hosts(pair, datapath) as hosts:
        yield hosts


@pytest.fixture
def three(datapath, trio):
    """Three hosts on one switch, without tunnels yet."""
    with tunnel_hosts(trio, datapath) as hosts:
        yield hosts
