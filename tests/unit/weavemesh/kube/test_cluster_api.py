"""Tests for requests to the API server. A fake server checks what the official client sends."""

import gzip
import random
import socket
import ssl
import threading
from contextlib import closing, contextmanager, nullcontext
from datetime import datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import msgspec
import pytest
from kubernetes.client import ApiClient, Configuration
from kubernetes.config import incluster_config

from tests.kubernetes.pki import Authority
from weavemesh.kube.cluster_api import NODES, ClusterError, Conflict, Forbidden, Gone, jittered, pods_on
from weavemesh.kube.cluster_client import ClusterClient
from weavemesh.kube.condition_reporter import stamped
from weavemesh.kube.node import KERNEL_WIREGUARD, PEER
from weavemesh.kube.objects import ObjectReference, meta_of
from weavemesh.operations.status.node_condition import NETWORK_IS_SET_UP, Conditions

RECORD = (
    b'{"metadata": {"name": "weavemesh", "uid": "u1", "resourceVersion": "7"}, "data": {"founder": "p1", "node": "n1"}}'
)
CONFIG_MAP = "/api/v1/namespaces/weavemesh/configmaps/weavemesh"


class Server(ThreadingHTTPServer):
    """A fake server that records requests and answers each with the next prepared response."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.answers = []
        self.requests = []
        self.tokens = []
        self.missing_bytes = 0
        self.is_chunked = False
        self.compresses = False
        self.sent_bytes = 0


class Handler(BaseHTTPRequestHandler):
    server: Server

    def answer(self):
        length = int(self.headers.get("Content-Length") or 0)
        body = msgspec.json.decode(self.rfile.read(length)) if length else None
        self.server.requests.append((self.command, self.path, self.headers.get("Content-Type"), body))
        self.server.tokens.append(self.headers.get("Authorization"))
        status, content = self.server.answers.pop(0)
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        if self.server.compresses and self.headers.get("Accept-Encoding") == "gzip":
            content = gzip.compress(content)
            self.send_header("Content-Encoding", "gzip")
        self.server.sent_bytes += len(content)
        if self.server.is_chunked:
            self.send_header("Transfer-Encoding", "chunked")
        else:
            self.send_header("Content-Length", str(len(content) + self.server.missing_bytes))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_POST = do_PUT = do_PATCH = answer

    def log_message(self, format, *arguments):
        """Suppress the request log."""


@contextmanager
def serving(*answers, tls=None):
    with Server() as server:
        server.answers = list(answers)
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        thread = threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()


@contextmanager
def cluster_of(*answers):
    with serving(*answers) as server:
        configuration = Configuration()
        configuration.host = f"http://127.0.0.1:{server.server_address[1]}"
        configuration.retries = False
        cluster = ClusterClient(ApiClient(configuration))
        try:
            yield cluster, server
        finally:
            cluster.close()


def refusal(code, message):
    return code, msgspec.json.encode({"kind": "Status", "code": code, "message": message})


def test_a_long_list_arrives_compressed():
    nodes = msgspec.json.encode({"metadata": {}, "items": [{"metadata": {"name": "n1"}}] * 2000})
    with cluster_of((200, nodes)) as (cluster, server):
        server.compresses = True
        assert len(cluster.nodes()) == 2000
        assert server.sent_bytes < len(nodes) / 10


def test_nodes_and_the_founder_record_are_read():
    nodes = b'{"metadata": {"resourceVersion": "9"}, "items": [{"metadata": {"name": "n1"}, "status": {}}]}'
    with cluster_of((200, nodes), (200, RECORD), refusal(404, "not found")) as (cluster, server):
        assert [one.name for one in cluster.nodes()] == ["n1"]
        record = cluster.founder_record("weavemesh")
        assert record and (record.founder, record.cluster, record.version) == ("p1", "u1", "7")
        assert cluster.founder_record("weavemesh") is None
        assert [requests[:2] for requests in server.requests] == [
            ("GET", "/api/v1/nodes"),
            ("GET", CONFIG_MAP),
            ("GET", CONFIG_MAP),
        ]


def test_replacing_the_founder_record_names_its_version():
    with cluster_of((201, RECORD), (200, RECORD), refusal(409, "already exists")) as (cluster, server):
        record = cluster.create_founder_record(founder="p1", node="n1", namespace="weavemesh")
        cluster.replace_founder_record(record, founder="p2", node="n2", namespace="weavemesh")
        with pytest.raises(Conflict, match="409 already exists"):
            cluster.create_founder_record(founder="p3", node="n3", namespace="weavemesh")
        (post, put, _) = server.requests
        assert post[:2] == ("POST", CONFIG_MAP.rpartition("/")[0])
        assert put[:2] == ("PUT", CONFIG_MAP)
        versions = [requests[3]["metadata"].get("resourceVersion") for requests in (post, put)]
        assert versions == [None, "7"]


def test_a_change_that_an_admission_policy_denies_counts_as_a_missing_permission():
    with cluster_of(refusal(422, "may not change labels")) as (cluster, _), pytest.raises(Forbidden) as denial:
        cluster.publish("n1", {}, labels={KERNEL_WIREGUARD: "true"})
    assert "may not change labels" in str(denial.value) and "own-node.yaml" in denial.value.remedy


def test_publishing_changes_only_our_annotations_labels_and_condition():
    condition = stamped(NETWORK_IS_SET_UP, node=Conditions())
    with cluster_of((200, b"{}")) as (cluster, server):
        cluster.publish("n1", {PEER: "abc"}, labels={KERNEL_WIREGUARD: None}, conditions=[condition])
        ((method, path, kind, change),) = server.requests
        # Only a strategic merge patch merges lists by key, which preserves the conditions that other programs set.
        assert (method, path, kind) == ("PATCH", "/api/v1/nodes/n1/status", "application/strategic-merge-patch+json")
        assert change["metadata"] == {"annotations": {PEER: "abc"}, "labels": {KERNEL_WIREGUARD: None}}
        (only,) = change["status"]["conditions"]
        assert (only["type"], only["status"]) == ("NetworkUnavailable", "False")
        assert only["lastHeartbeatTime"] == only["lastTransitionTime"] == f"{condition.last_heartbeat_time:%FT%TZ}"


@pytest.mark.parametrize(("kind", "namespace"), [("Node", ""), ("Pod", "net")])
def test_an_event_goes_into_the_namespace_of_its_object(kind, namespace):
    about = ObjectReference(kind=kind, name="n1", namespace=namespace, uid="u")
    with cluster_of((201, b"{}")) as (cluster, server):
        cluster.post_event(about, reason="no-tunnel", message="it failed", is_warning=True, node="n1")
    ((method, path, _, event),) = server.requests
    assert (method, path) == ("POST", f"/api/v1/namespaces/{namespace or 'default'}/events")
    assert (event["type"], event["involvedObject"]["kind"], event["involvedObject"]["uid"]) == ("Warning", kind, "u")
    assert datetime.strptime(event["lastTimestamp"], "%Y-%m-%dT%H:%M:%S%z").utcoffset() == timedelta()


def test_a_watch_returns_events_until_the_server_ends_it():
    lines = [
        b'{"type": "ADDED", "object": {"metadata": {"name": "n2", "resourceVersion": "10"}}}',
        b'{"type": "BOOKMARK", "object": {"metadata": {"resourceVersion": "11"}}}',
        b'{"type": "DELETED", "object": {"metadata": {"name": "n2", "resourceVersion": "12"}}}',
    ]
    with cluster_of((200, b"\n".join(lines) + b"\n")) as (cluster, server):
        events = list(cluster.watch(NODES, "9"))
        assert [event.type for event in events] == ["ADDED", "BOOKMARK", "DELETED"]
        assert meta_of(events[0].object).name == "n2"
        assert server.requests[0][1].startswith("/api/v1/nodes?watch=1&resourceVersion=9&allowWatchBookmarks=true")


def test_a_list_can_require_a_minimum_version():
    with cluster_of((200, b'{"metadata": {}}')) as (cluster, server):
        cluster.list(pods_on("n1"), not_older_than="9")
        assert server.requests[0][1] == "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1&resourceVersion=9"


def test_only_the_pods_of_a_node_are_read():
    pods = b'{"metadata": {"resourceVersion": "9"}, "items": []}'
    with cluster_of((200, pods), (200, b"")) as (cluster, server):
        assert cluster.list(pods_on("n1")).metadata.resource_version == "9"
        assert list(cluster.watch(pods_on("n1"), "9")) == []
        (listed, watched) = [requests[1] for requests in server.requests]
        assert listed == "/api/v1/pods?fieldSelector=spec.nodeName%3Dn1"
        assert watched.startswith("/api/v1/pods?watch=1&resourceVersion=9&")
        assert watched.endswith("&fieldSelector=spec.nodeName%3Dn1")


@pytest.mark.parametrize(
    "answer",
    [(200, b'{"type": "ERROR", "object": {"kind": "Status", "code": 410}}\n'), refusal(410, "too old")],
)
def test_an_outdated_version_raises_gone(answer):
    with cluster_of(answer) as (cluster, _), pytest.raises(Gone):
        list(cluster.watch(NODES, "9"))


@pytest.mark.parametrize(
    ("answer", "sentence"),
    [
        ((200, b"<html>"), "invalid answer"),
        ((200, b'{"items": 7}'), "invalid answer"),
        (refusal(403, "nodes is forbidden"), "403 nodes is forbidden"),
        ((502, b"bad gateway"), "this is not a Kubernetes response"),
    ],
)
def test_invalid_answers_raise_an_error(answer, sentence):
    with cluster_of(answer) as (cluster, _), pytest.raises(ClusterError, match=sentence) as failure:
        cluster.nodes()
    assert cluster.address in str(failure.value)


def test_an_invalid_event_raises_an_error():
    with cluster_of((200, b"garbage\n")) as (cluster, _), pytest.raises(ClusterError, match="invalid event"):
        list(cluster.watch(NODES, "9"))


@pytest.mark.parametrize(("service", "remedy"), [("127.0.0.1", "kube-proxy"), ("10.96.0.1", "correct the address")])
def test_an_unreachable_server_is_named_with_a_remedy_for_its_kind_of_address(monkeypatch, service, remedy):
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_PORT_443_TCP_ADDR", service)
    with cluster_of() as (cluster, server):
        pass
    with pytest.raises(ClusterError) as failure:
        cluster.nodes()
    assert str(failure.value) == f"no connection to 127.0.0.1:{server.server_address[1]} (Connection refused)"
    assert remedy in failure.value.remedy and "--api-server" in failure.value.remedy


def test_a_server_is_ready_unless_it_says_otherwise():
    with cluster_of((200, b"ok"), refusal(403, "forbidden"), (500, b"shutting down")) as (cluster, _):
        cluster.check_ready()
        cluster.check_ready()
        with pytest.raises(ClusterError):
            cluster.check_ready()


def test_a_renewed_token_is_used(monkeypatch, tmp_path):
    """Since Kubernetes 1.21, a pod's token expires after an hour, and the kubelet replaces it before then."""
    keys = Authority(tmp_path / "pki", "127.0.0.1").folder
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(keys / "apiserver.crt", keys / "apiserver.key")
    token = tmp_path / "token"
    token.write_text("first")
    monkeypatch.setattr(incluster_config, "SERVICE_TOKEN_FILENAME", str(token))
    monkeypatch.setattr(incluster_config, "SERVICE_CERT_FILENAME", str(keys / "ca.crt"))
    with serving((200, RECORD), (200, RECORD), tls=tls) as server:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_address[1]))
        cluster = ClusterClient.of_this_pod()
        assert cluster.founder_record("weavemesh")
        token.write_text("second")
        monkeypatch.setattr(incluster_config, "datetime", two_minutes_later())
        assert cluster.founder_record("weavemesh")
        cluster.close()
    assert [(token or "").split()[1] for token in server.tokens] == ["first", "second"]


@pytest.mark.parametrize(
    ("trusted", "name", "refusal"),
    [("own", "127.0.0.1", ""), ("other", "127.0.0.1", "verify failed"), ("own", "192.0.2.1", "mismatch")],
)
def test_certificates_need_the_right_authority_and_name_but_no_key_identifiers(
    monkeypatch, tmp_path, trusted, name, refusal
):
    # Make urllib3 use the strict defaults that it uses on Python 3.13.
    monkeypatch.setattr("urllib3.util.ssl_.sys", SimpleNamespace(version_info=(3, 13)))
    own, _ = (Authority(tmp_path / folder, "127.0.0.1") for folder in ("own", "other"))
    own.write("server", own.issue("server", names=[name]))
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(own.folder / "server.crt", own.folder / "server.key")
    (tmp_path / "token").write_text("token")
    monkeypatch.setattr(incluster_config, "SERVICE_TOKEN_FILENAME", str(tmp_path / "token"))
    monkeypatch.setattr(incluster_config, "SERVICE_CERT_FILENAME", str(tmp_path / trusted / "ca.crt"))
    with serving((200, RECORD), tls=tls) as server:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", str(server.server_address[1]))
        with (
            closing(ClusterClient.of_this_pod()) as cluster,
            pytest.raises(ClusterError, match=refusal) if refusal else nullcontext() as failure,
        ):
            assert cluster.founder_record("weavemesh")
    assert (failure is not None and "certSANs" in failure.value.remedy) == (refusal == "mismatch")


def test_connections_have_keepalives_so_that_a_dead_watch_ends(monkeypatch, tmp_path):
    keys, keepalives = Authority(tmp_path / "pki", "127.0.0.1").folder, []

    def refuse(connection, _):
        keepalives.append(connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))
        raise ConnectionRefusedError

    (tmp_path / "token").write_text("token")
    monkeypatch.setattr(incluster_config, "SERVICE_TOKEN_FILENAME", str(tmp_path / "token"))
    monkeypatch.setattr(incluster_config, "SERVICE_CERT_FILENAME", str(keys / "ca.crt"))
    monkeypatch.setattr(socket.socket, "connect", refuse)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBERNETES_SERVICE_PORT", "6443")
    with closing(ClusterClient.of_this_pod()) as cluster, pytest.raises(ClusterError):
        cluster.nodes()
    assert keepalives == [1]


def two_minutes_later():
    """A stand-in for the `datetime` module in the Kubernetes client."""
    clock = SimpleNamespace(now=lambda: datetime.now() + timedelta(minutes=2))
    return SimpleNamespace(datetime=clock, timedelta=timedelta)


def test_outside_a_pod_there_is_an_error(monkeypatch):
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    with pytest.raises(ClusterError, match="this is not a Kubernetes pod"):
        ClusterClient.of_this_pod()


def test_the_versions_of_a_group_come_from_discovery():
    group = b'{"kind": "APIGroup", "versions": [{"groupVersion": "example.org/v1beta1", "version": "v1beta1"}]}'
    with cluster_of((200, group), (404, b"404 page not found")) as (cluster, server):
        assert cluster.versions("example.org") == ("v1beta1",)
        assert cluster.versions("example.net") == ()
        assert server.requests[0][:2] == ("GET", "/apis/example.org")


@pytest.mark.parametrize(
    "send", [ClusterClient.nodes, lambda cluster: cluster.publish("n1", {})], ids=["list", "patch"]
)
def test_a_truncated_response_is_a_cluster_error(send):
    with cluster_of((200, b"{")) as (cluster, server):
        server.missing_bytes = 100
        with pytest.raises(ClusterError, match="connection lost"):
            send(cluster)


def test_a_watch_that_is_cut_off_says_so():
    with cluster_of((200, b"")) as (cluster, server):
        server.is_chunked = True
        with pytest.raises(ClusterError, match=r"connection lost to 127\S+ \(Response ended prematurely\)"):
            list(cluster.watch(NODES, "1"))


def test_jitter_leaves_the_global_generator_alone():
    """The agent's threads outlive their tests, and Hypothesis fails if the generator changes while it draws."""
    before = random.getstate()
    assert 1 <= jittered(2) <= 2 and random.getstate() == before
