"""The status reports an API server that runs, but that this node's pods cannot reach."""

import socket
import ssl
import threading
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import ip_address, ip_network

import pytest
from msgspec.structs import replace

from tests.kubernetes.pki import Authority
from tests.toolkit.waiting import block_until
from tests.unit.weavemesh.kube.fake_cluster import FakeCluster
from weavemesh.kube import api_server_check, state_origin
from weavemesh.kube.api_server_check import ApiServerCheck, Facts
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.directory.nodes import ClusterNodes
from weavemesh.operations.status.codes import API_SERVER_UNREACHABLE

GRACE_S = API_SERVER_UNREACHABLE.grace_s
MESH_ADDRESS, SERVICE, FIRST, SECOND = "127.32.0.1", "127.96.0.1", "127.21.0.11", "127.21.0.13"


def nodes_at(**addresses):
    return {name: NodeAddresses(peer="", internal=(address,), addresses=()) for name, address in addresses.items()}


class Lab:
    """A node, and TLS servers on the loopback interface that share one port."""

    def __init__(self, folder, stack):
        self._folder, self._stack = folder, stack
        self.authority = Authority(folder / "own", "127.0.0.1")
        self.port = stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1]
        self.cluster, self.sessions = FakeCluster(), []
        known = ClusterNodes(nodes={}, api_servers=(FIRST,), api_port=self.port, api_service=SERVICE)
        self.facts = Facts(node="n2", mesh_addresses=(ip_address(MESH_ADDRESS),), cluster=known)
        self.check = ApiServerCheck(lambda: self.cluster)

    def serve(self, address, *, is_foreign=False):
        keys = (Authority(self._folder / address, "127.0.0.1") if is_foreign else self.authority).folder
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(keys / "apiserver.crt", keys / "apiserver.key")
        self._stack.enter_context(self._serving(socket.create_server((address, self.port)), tls))

    @contextmanager
    def _serving(self, listener, tls):
        def accept():
            with suppress(OSError):
                while True:
                    connection, (client, _) = listener.accept()
                    with suppress(OSError), tls.wrap_socket(connection, True, suppress_ragged_eofs=False) as secured:
                        self.sessions.append((client, secured.recv(1)))

        thread = threading.Thread(target=accept)
        thread.start()
        with listener:
            yield
            listener.shutdown(socket.SHUT_RDWR)
            thread.join()

    def know(self, **fields):
        self.facts = replace(self.facts, cluster=replace(self.facts.cluster, **fields))

    def problem(self, *times):
        self.check.facts = self.facts
        for now in times or (0, GRACE_S):
            self.check.check(now)
        return self.check.problem


@pytest.fixture
def lab(tmp_path, monkeypatch):
    with ExitStack() as stack:
        lab = Lab(tmp_path, stack)
        monkeypatch.setattr(state_origin, "CA_FILE", lab.authority.folder / "ca.crt")
        monkeypatch.setattr(api_server_check, "SERVICE_PORT", lab.port)
        yield lab


def test_a_check_is_one_orderly_session_from_the_mesh_address_without_a_request(lab):
    lab.serve(SERVICE)
    lab.check.facts = lab.facts
    assert lab.check.check(0)
    block_until(lambda: lab.sessions == [(MESH_ADDRESS, b"")])


def test_a_lasting_failure_names_the_endpoint_and_ends_with_its_cause(lab):
    assert lab.problem(0, GRACE_S - 1) is None
    problem = lab.problem(GRACE_S)
    assert problem.code == "api-server-unreachable" and f"{FIRST}:{lab.port}" in problem.sentence
    lab.serve(SERVICE)
    assert lab.problem(GRACE_S + 1) is None


def test_an_api_server_that_is_down_for_everyone_or_has_just_returned_is_not_reported(lab):
    lab.cluster.is_down = True
    assert lab.problem(0, 10 * GRACE_S) is None
    lab.cluster.is_down = False
    assert lab.problem(11 * GRACE_S) is None


def test_nothing_is_reported_before_the_node_has_its_address(lab):
    lab.facts = replace(lab.facts, mesh_addresses=(ip_address("192.0.2.77"),))
    assert lab.problem() is None


def test_one_unreachable_api_server_among_several_is_found(lab):
    lab.know(api_servers=(FIRST, SECOND))
    lab.serve(SERVICE)
    lab.serve(FIRST)
    assert f"one of the API servers at {SECOND}" in lab.problem().sentence


def test_another_machine_with_the_same_address_does_not_count(lab):
    lab.serve(SERVICE, is_foreign=True)
    lab.serve(FIRST, is_foreign=True)
    assert "certificate verify failed" in lab.problem().sentence


def test_kube_proxy_is_blamed_if_only_the_service_fails(lab):
    lab.serve(FIRST)
    assert SERVICE in lab.problem().sentence and "kube-proxy" in lab.problem().remedy


@pytest.fixture
def remedy_for(lab, monkeypatch):
    """The API server has the address 172.21.0.11, and this is the node n2."""

    def remedy(addresses, listed="", *, prefix=24, configured="203.0.113.11:6443", servers=("172.21.0.11",)):
        first, own = addresses.split()
        monkeypatch.setattr(api_server_check, "handshake", lambda *_: "no answer in time")
        monkeypatch.setattr(api_server_check, "subnets_of", lambda _: [ip_network((own, prefix), strict=False)])
        for name, value in zip(("HOST", "PORT"), configured.split(":"), strict=True):
            monkeypatch.setenv(f"KUBERNETES_SERVICE_{name}", value)
        lab.know(nodes=nodes_at(n1=first, n2=own), api_servers=servers, api_port=6443)
        lab.facts = replace(lab.facts, node_networks=tuple(map(ip_network, listed.split())))
        return lab.problem().remedy

    return remedy


@pytest.mark.parametrize(
    ("addresses", "listed", "remedy"),
    [
        ("172.21.0.11 172.22.0.12", "", "WEAVEMESH_NODE_NETWORK=172.21.0.0/16,172.22.0.0/16`"),
        ("172.21.0.11 172.22.0.12", "172.22.0.0/20", "WEAVEMESH_NODE_NETWORK=172.22.0.0/20,172.21.0.0/16`"),
        ("172.21.0.11 172.22.0.12", "172.21.9.0/24", "WEAVEMESH_NODE_NETWORK=172.21.0.0/16,172.22.0.0/16`"),
        ("172.21.0.11 172.22.0.12", "172.16.0.0/12", "WEAVEMESH_NODE_NETWORK=172.21.0.0/16,172.22.0.0/16`"),
        ("172.21.0.11 172.21.9.12", "172.21.0.0/16", "WEAVEMESH_NODE_NETWORK=172.21.0.0/24,172.21.9.0/24`"),
        ("172.21.0.11 172.22.0.12", "172.21.0.0/16 172.22.0.0/16", "`weavemesh why n1`"),
        ("172.21.0.99 172.22.0.12", "", "an --advertise-address that all nodes reach"),
        ("172.21.0.99 172.21.0.11", "", "this node's firewall"),
    ],
)
def test_the_remedy_fits_the_networks(remedy_for, addresses, listed, remedy):
    assert remedy in remedy_for(addresses, listed)


@pytest.mark.parametrize(
    ("own", "listed", "node"),
    [
        ("172.21.0.12", "", "n1"),
        ("172.21.0.12", "172.21.0.0/16", "n1"),
        ("172.21.9.12", "", "n1"),
        ("172.21.9.12", "172.21.0.0/24 172.21.9.0/24", "n1"),
        ("172.21.0.11", "", "the API server's node"),
    ],
)
def test_an_api_server_in_the_own_subnet_must_advertise_its_public_address(remedy_for, own, listed, node):
    remedy = remedy_for(f"172.21.0.11 {own}", listed, prefix=20)
    assert f"--advertise-address=203.0.113.11/' /etc/kubernetes/manifests/kube-apiserver.yaml` on {node}," in remedy
    assert "--node-network" not in remedy and "check that firewalls admit TCP" in remedy


@pytest.mark.parametrize(
    "facts",
    [
        *({"configured": text} for text in ("api.example.org:6443", "127.0.0.1:6443", "203.0.113.11:443", ":")),
        {"configured": "172.21.0.11:6443"},
        {"servers": ("172.21.0.11", "172.21.0.13")},
    ],
)
def test_the_remedy_names_no_address_that_may_not_lead_to_this_api_server(remedy_for, facts):
    assert "--advertise-address=ADDRESS/" in remedy_for("172.21.0.11 172.21.0.12", **facts)
