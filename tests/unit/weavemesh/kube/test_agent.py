"""Tests for the configuration with which a node's agent starts, with and without the API server."""

import tempfile
from unittest.mock import Mock

import pytest

from tests.toolkit.chart_options import OPTIONS
from tests.unit.weavemesh.kube.fake_cluster import FakeCluster, node
from weavemesh.agent import fresh_start
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config import node_options
from weavemesh.config.options import TYPES, Options, environment_options, variable
from weavemesh.credentials.admin_key import AdminKey
from weavemesh.credentials.cluster_secret import ENVIRONMENT, ClusterSecret
from weavemesh.credentials.identity import Identity
from weavemesh.kube import agent, cluster_api, first_start, state_origin
from weavemesh.kube.agent import Folders, Installer, run_on_node
from weavemesh.kube.cluster_api import SERVICE_CIDRS, SERVICES, SYSTEM_NAMESPACE, ClusterError
from weavemesh.kube.cluster_cache import ClusterCache, load_cache
from weavemesh.kube.founder_record import FounderRecord
from weavemesh.kube.node import ENDPOINT, PEER, RING

NODES = (
    node("n1", "10.0.0.1", external=("198.51.100.1",)),
    node("n2", "10.0.0.2", annotations={ENDPOINT: "203.0.113.2:7000"}),
)


@pytest.fixture
def impatient(tmp_path, monkeypatch):
    """Let a first start exit at the first obstacle."""
    monkeypatch.setattr(first_start, "FIRST_WAIT_S", 0)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


class Host:
    """A test node with its directories, its environment variables and a log of the actions taken."""

    def __init__(self, folder):
        self.folders = Folders(folder / "state", folder / "run")
        self.environment = {
            "WEAVEMESH_NODE_NAME": "n1",
            "WEAVEMESH_POD_NAMESPACE": "weavemesh",
            ENVIRONMENT: ClusterSecret.generate().text(),
        }
        self.done = []
        self.started = None
        self.act = lambda _: None
        """Stands for the run of the controller, which `test_node_controller.py` covers."""

    def install_executables(self):
        self.done.append("executables")

    async def run_agent(self, config, *, on_ready, controller, **_):
        self.started = config
        self.act(controller(Mock()))
        on_ready("ready")

    def run(self, cluster, options=Options(), *, restarts=None):  # noqa: B008 - frozen
        def connect():
            if cluster is None:
                raise ClusterError("this is not a Kubernetes pod")
            return cluster

        installer = Installer(self.install_executables, lambda: self.done.append("configuration"))
        restart_reason = run_on_node(
            options,
            self.folders,
            environment=self.environment,
            installer=installer,
            run_agent=self.run_agent,
            connect=connect,
            say=self.done.append,
        )
        assert restart_reason == restarts
        assert fresh_start.is_requested(self.folders.state) == (restarts in ("left", "other-cluster"))
        return self.started


def test_the_first_agent_becomes_the_founder(tmp_path):
    host, cluster = Host(tmp_path), FakeCluster(*NODES)
    config = host.run(cluster)
    assert (config.initial_peers, config.observer) == (1, False)
    assert config.targets == ("203.0.113.2:7000",)
    assert [endpoint.text() for endpoint in config.advertise] == ["198.51.100.1:6783"]
    assert (config.nickname, config.node) == ("n1", "cluster1/n1")
    peer = Identity.load_or_create(host.folders.state, nickname="n1").name
    assert cluster.record and (cluster.record.founder, cluster.record.node) == (peer, "n1")
    assert host.done[0] == "executables"
    # The variable is still set, because only the agent itself removes it.
    assert ENVIRONMENT in host.environment


def test_a_node_refuses_and_ignores_only_the_options_that_are_declared_so(tmp_path):
    """The Helm chart and `weavemesh manifest` rely on these declarations."""
    secret_file = tmp_path / "secret"
    secret_file.touch(mode=0o600)
    secret_file.write_text(ClusterSecret.generate().text())
    texts = OPTIONS | {"secret_file": str(secret_file), "admin": str(AdminKey.generate().public)}
    texts |= {"ipalloc_default_subnet": "10.32.0.0/16"}
    refused, ignored = {}, set()
    for name, kind in TYPES.items():
        options = environment_options({variable(name): "yes" if kind is bool else texts[name]})
        host = Host(tmp_path / name)
        if name == "secret_file":
            del host.environment[ENVIRONMENT]
        try:
            used = getattr(host.run(FakeCluster(*NODES), options).written, name)
        except UserError as error:
            refused[name] = error.sentence
            continue
        given = getattr(options, name)
        if not (used == given or (name == "targets" and set(given) < set(used))):
            ignored.add(name)
    assert (refused, ignored) == (node_options.REFUSED, node_options.IGNORED.keys())


def test_probes_are_answered_only_if_the_manifest_asks_for_it(tmp_path):
    host, cluster = Host(tmp_path), FakeCluster(*NODES)
    assert host.run(cluster).health_addr is None
    host.environment[agent.HEALTH_ADDR] = "127.0.0.1:6788"
    assert host.run(cluster).health_addr.text() == "127.0.0.1:6788"
    host.environment[agent.HEALTH_ADDR] = "6788"
    with pytest.raises(UserError, match=agent.HEALTH_ADDR):
        host.run(cluster)


def test_other_agents_only_join(tmp_path):
    host, cluster = Host(tmp_path), FakeCluster(*NODES)
    cluster.record = FounderRecord(founder="p2", node="n2", cluster="cluster1", version="1")
    config = host.run(cluster)
    assert (config.initial_peers, config.observer) == (None, True)


def test_options_of_the_user_take_precedence(tmp_path):
    options = Options(targets=("host9",), advertise=("192.0.2.9:99",), nickname="first", observer=True)
    config = Host(tmp_path).run(FakeCluster(*NODES), options)
    assert config.targets == ("host9:6783", "203.0.113.2:7000")
    assert [endpoint.text() for endpoint in config.advertise] == ["192.0.2.9:99"]
    assert (config.nickname, config.observer, config.initial_peers) == ("first", True, None)


def test_an_agent_that_was_in_the_mesh_starts_without_the_api_server(tmp_path):
    host, cluster = Host(tmp_path), FakeCluster(*NODES)
    host.run(cluster)
    ClusterCache(cluster="cluster1", founder="n2", targets=("10.0.0.2",), advertised=("198.51.100.1",)).save(
        host.folders.state
    )
    cluster.is_down = True
    config = host.run(cluster)
    assert (config.initial_peers, config.observer, config.targets) == (None, True, ("10.0.0.2:6783",))
    assert config.node == "cluster1/n1"


@pytest.mark.parametrize(
    "typo", ["203.0.113.1111", "http://host", "host:0", "host.example", "127.0.0.1", "[2001:db8::1"]
)
def test_an_invalid_endpoint_in_a_node_or_in_the_cache_stops_no_start(tmp_path, typo):
    host = Host(tmp_path)
    cluster = FakeCluster(
        node("n1", "10.0.0.1", external=(typo, "198.51.100.1"), annotations={ENDPOINT: typo}),
        node("n2", "10.0.0.2", annotations={ENDPOINT: f"{typo},2001:db8::2"}),
        node("n3", "10.0.0.333", "10.0.0.3"),
    )
    config = host.run(cluster)
    assert config.targets == ("[2001:db8::2]:6783", "10.0.0.3:6783")
    assert [endpoint.text() for endpoint in config.advertise] == ["198.51.100.1:6783"]
    targets = ("10.0.0.2", typo, *(f"10.0.0.3:{port}" for port in range(1, 1001)))
    ClusterCache(cluster="cluster1", founder="n2", targets=targets, advertised=(typo, "198.51.100.9")).save(
        host.folders.state
    )
    cluster.is_down = True
    config = host.run(cluster)
    assert config.targets[0] == "10.0.0.2:6783"
    assert [endpoint.text() for endpoint in config.advertise] == ["198.51.100.9:6783"]


def test_a_node_name_may_be_longer_than_a_nickname(tmp_path):
    host, name = Host(tmp_path), f"{'a' * 60}.example.com"
    host.environment["WEAVEMESH_NODE_NAME"] = name
    config = host.run(FakeCluster(node(name, "10.0.0.1")))
    assert (config.nickname, config.node) == (name[:64], f"cluster1/{name}")


def test_a_cluster_ip_with_a_leading_zero_stops_no_start(tmp_path):
    assert Host(tmp_path).run(cluster_with(services=["10.96.0.010"])).initial_peers == 1


def test_only_a_new_node_exits_if_the_cni_executables_cannot_be_installed(tmp_path):
    host, cluster = Host(tmp_path), FakeCluster(*NODES)
    host.install_executables = Mock(side_effect=UserError("/opt/cni/bin is read-only", remedy="mount it writable"))
    with pytest.raises(UserError, match="read-only"):
        host.run(cluster)
    ClusterCache(cluster="cluster1", founder="n2", targets=("10.0.0.2",), advertised=()).save(host.folders.state)
    assert host.run(cluster).node == "cluster1/n1"


@pytest.mark.usefixtures("impatient")
def test_a_first_start_exits_with_what_the_api_server_does_wrong(tmp_path):
    host, cluster = Host(tmp_path), FakeCluster(*NODES)
    cluster.is_down = True
    with pytest.raises(UserError, match="waiting for the API server: no connection"):
        host.run(cluster)
    cluster.is_down, cluster.refused = False, {cluster_api.NODES}
    with pytest.raises(UserError, match=r"403 forbidden.*apply the whole manifest"):
        host.run(cluster)
    assert host.started is None


@pytest.mark.parametrize("missing", ["WEAVEMESH_NODE_NAME", "WEAVEMESH_POD_NAMESPACE", ENVIRONMENT])
def test_a_missing_variable_or_secret_is_an_error_before_anything_is_changed(tmp_path, missing):
    host, cluster = Host(tmp_path), FakeCluster(*NODES)
    del host.environment[missing]
    options = Options(secret_file=str(tmp_path / "none")) if missing == ENVIRONMENT else Options()
    with pytest.raises(UserError, match="none" if missing == ENVIRONMENT else missing):
        host.run(cluster, options)
    assert not host.done and not host.folders.state.exists() and cluster.record is None


def test_outside_kubernetes_the_error_has_a_remedy(tmp_path):
    with pytest.raises(UserError, match="run this as a pod of the DaemonSet"):
        Host(tmp_path).run(None)


def cluster_with(*nodes, cidrs=(), services=()):
    cluster = FakeCluster(*(nodes or NODES))
    if cidrs:
        cluster.put_other(SERVICE_CIDRS, metadata={"name": "kubernetes"}, spec={"cidrs": cidrs})
    for address in services:
        cluster.put_other(SERVICES, metadata={"name": address, "namespace": "default"}, spec={"clusterIP": address})
    return cluster


@pytest.mark.parametrize(
    ("facts", "options", "free"),
    [
        ({"cidrs": ["10.43.0.0/16"]}, Options(), "--ipalloc-range 10.48.0.0/12"),
        ({"services": ["None", "10.43.0.1", "10.50.0.1"]}, Options(), "--ipalloc-range 10.64.0.0/12"),
        ({"cidrs": ["10.96.0.0/12"]}, Options(ipalloc_range="10.100.0.0/16"), "--ipalloc-range 10.32.0.0/12"),
        ({"cidrs": ["10.0.0.0/8"]}, Options(), "--ipalloc-range 100.64.0.0/12"),
        (
            {"cidrs": ["10.96.0.0/12", "fd00:10:32::/108"]},
            Options(ipalloc_range6="fd00:10:32::/64"),
            "--ipalloc-range6 fd00:10:32:1::/64",
        ),
    ],
)
def test_a_range_that_overlaps_services_is_refused_before_there_is_a_founder(tmp_path, facts, options, free):
    host, cluster = Host(tmp_path), cluster_with(**facts)
    with pytest.raises(UserError) as refusal:
        host.run(cluster, options)
    assert refusal.value.problem.code == "range-overlap" and free in refusal.value.remedy
    assert cluster.record is None and host.started is None
    option, value = free.split()
    host.run(cluster, Options(**{option[2:].replace("-", "_"): value}))
    assert cluster.record is not None


def test_a_range_with_a_node_of_another_cloud_or_the_api_server_is_refused(tmp_path):
    with pytest.raises(UserError, match=r"10\.40\.0\.2 of the node n2"):
        Host(tmp_path).run(cluster_with(NODES[0], node("n2", "10.40.0.2")))
    host, cluster = Host(tmp_path), cluster_with()
    for used, service in (("10.43.0.1", "10.96.0.1"), ("198.51.100.2", "10.43.0.1")):
        host.environment.update(KUBERNETES_SERVICE_HOST=used, KUBERNETES_PORT_443_TCP_ADDR=service)
        with pytest.raises(UserError, match=r"10\.43\.0\.1 of the API server"):
            host.run(cluster)


@pytest.mark.usefixtures("impatient")
@pytest.mark.parametrize("refused", [SERVICES, SERVICE_CIDRS])
def test_no_mesh_is_created_while_its_range_cannot_be_checked(tmp_path, refused):
    host, cluster = Host(tmp_path), cluster_with()
    cluster.refused = {refused}
    with pytest.raises(UserError, match=r"403 forbidden.*apply the whole manifest"):
        host.run(cluster)
    assert cluster.record is None and host.started is None


def test_a_misspelt_range_creates_no_mesh_but_does_not_keep_a_node_from_joining_one(tmp_path):
    host, cluster = Host(tmp_path), cluster_with()
    host.environment["WEAVEMESH_IPALLOCRANGE"] = "10.64.0.0/12"
    with pytest.raises(UserError, match="rename it to WEAVEMESH_IPALLOC_RANGE"):
        host.run(cluster)
    assert cluster.record is None
    assert host.run(cluster_with(NODES[0], node("n2", "10.0.0.2", annotations={PEER: "p2", RING: "r"}))).observer


def test_a_node_joins_an_existing_mesh_whatever_its_range_overlaps(tmp_path):
    cluster = cluster_with(
        NODES[0], node("n2", "10.0.0.2", annotations={PEER: "p2", RING: "r"}), cidrs=["10.43.0.0/16"]
    )
    assert Host(tmp_path).run(cluster).observer


@pytest.fixture
def ca_file(tmp_path, monkeypatch):
    monkeypatch.setattr(state_origin, "CA_FILE", tmp_path / "ca.crt")
    return state_origin.CA_FILE


def cluster_of(uid):
    cluster = FakeCluster(*NODES)
    cluster.put_other(SYSTEM_NAMESPACE, metadata={"name": "kube-system", "uid": uid})
    return cluster


@pytest.fixture
def member(tmp_path, ca_file):
    """Set up a node that was in the mesh of the cluster with the UID "first"."""
    ca_file.write_text("the first CA")
    host = Host(tmp_path)
    host.act = lambda controller: controller._save_nodes(NODES, "cluster1")
    host.run(cluster_of("first"))
    with StateDirectory.open(host.folders.state) as folder:
        assert load_cache(folder).cluster_uid == "first"
    host.started, host.act = None, lambda _: None
    return host


def test_a_start_with_the_same_ca_does_not_ask_the_api_server(member):
    cluster = cluster_of("first")
    assert member.run(cluster).node == "cluster1/n1" and cluster.lists == 0


def test_the_state_of_another_cluster_is_never_started_although_the_api_server_is_late(member, ca_file, monkeypatch):
    ca_file.write_text("another CA")
    cluster = cluster_of("second")
    failures, answer = [ClusterError("no connection")] * 3, cluster.list

    def late(resource):
        if failures:
            raise failures.pop()
        return answer(resource)

    monkeypatch.setattr(state_origin, "RETRY_S", 0)
    monkeypatch.setattr(cluster, "list", late)
    assert member.run(cluster, restarts="other-cluster") is None
    assert "comes from another cluster (the namespace kube-system has another UID)" in member.done[-1]
    assert cluster.record is None


@pytest.mark.parametrize("is_down", [False, True])
def test_a_rotated_ca_loses_nothing(member, ca_file, monkeypatch, is_down):
    monkeypatch.setattr(agent, "NEW_CA_WAIT_S", 0)
    ca_file.write_text("another CA")
    cluster = cluster_of("first")
    cluster.is_down = is_down
    assert member.run(cluster).node == "cluster1/n1"


def test_a_member_without_a_service_account_starts_at_once(member, ca_file, monkeypatch):
    monkeypatch.setattr(agent.OriginCheck, "ask", lambda *_, **__: pytest.fail("it has waited for the API server"))
    ca_file.unlink()
    assert member.run(cluster_of("first")).node == "cluster1/n1"


@pytest.mark.usefixtures("impatient")
def test_a_member_that_waits_for_the_api_server_never_exits(member, ca_file, monkeypatch):
    monkeypatch.setattr(agent, "NEW_CA_WAIT_S", 0.05)
    monkeypatch.setattr(state_origin, "RETRY_S", 0.01)
    ca_file.write_text("another CA")
    cluster = cluster_of("first")
    cluster.is_down = True
    assert member.run(cluster).node == "cluster1/n1"


def test_state_that_prevents_the_start_is_given_up_only_in_another_cluster(member):
    async def refuse(*_, **__):
        raise UserError("this host's address ring has another range", remedy="")

    member.run_agent = refuse
    with pytest.raises(UserError, match="another range"):
        member.run(cluster_of("first"))
    assert not fresh_start.is_requested(member.folders.state)
    member.run(cluster_of("second"), restarts="other-cluster")


@pytest.mark.parametrize("reason", ["left", "other-cluster", "founder", "cluster-id"])
def test_a_restart_discards_the_state_only_if_the_host_has_left_or_belongs_elsewhere(tmp_path, reason):
    host = Host(tmp_path)
    host.act = lambda controller: controller._stop_agent(reason)
    host.run(FakeCluster(*NODES), restarts=reason)
