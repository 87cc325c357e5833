"""Implements `Cluster` with the official Kubernetes client.

The client handles addresses, credentials, TLS, proxies and timeouts. Responses are decoded in this module, with only
the fields that are needed, because the client's model classes use several times as much memory and differ between
releases.
"""

import mmap
import os
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final, TypeVar
from urllib.parse import urlsplit

import msgspec

from weavemesh.base import api_server
from weavemesh.base.errors import missing_package
from weavemesh.kube import cluster_api
from weavemesh.kube.cluster_api import Cluster, ClusterError, Missing, Resource
from weavemesh.kube.founder_record import NAME, ConfigMap, FounderRecord, config_map
from weavemesh.kube.objects import ObjectList, ObjectReference, WatchEvent
from weavemesh.operations.status.node_condition import NodeCondition, current_time

if TYPE_CHECKING:
    from kubernetes.client import ApiClient
    from kubernetes.client.rest import RESTResponse

CONNECT_TIMEOUT_S: Final = 3.0
_SOCKET_OPTIONS: Final = (
    (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 20),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 4),
)
"""Keepalives end a watch within 40 s if the API server's machine has lost power, or a NAT has forgotten the flow."""
EVENT_BYTES_MAX: Final = 16 << 20
"""Maximum size of a watch event. A Node object is about 10 KiB, and etcd accepts objects of at most 1.5 MiB."""
_CHUNK_BYTES: Final = 16 << 10
"""How much of a response is read at once, before it is decompressed."""

_PATCH: Final = "application/strategic-merge-patch+json"
"""Content type of PATCH requests. A strategic merge patch merges a node's conditions by type, whereas a JSON merge
patch (RFC 7396) would replace all of them.
"""

_NAME_MISMATCH: Final = (62, 64)
"""OpenSSL's X509_V_ERR_HOSTNAME_MISMATCH and X509_V_ERR_IP_ADDRESS_MISMATCH."""
_ERRORS: Final[Mapping[int, type[ClusterError]]] = {
    401: cluster_api.Unauthorized,
    403: cluster_api.Forbidden,
    404: cluster_api.Missing,
    409: cluster_api.Conflict,
    410: cluster_api.Gone,
    422: cluster_api.Denied,
}

ResponseT = TypeVar("ResponseT")


class ClusterClient(Cluster):
    """A client for the API server of one cluster."""

    def __init__(self, client: "ApiClient") -> None:
        self._client = client

    @property
    def address(self) -> str:
        return urlsplit(str(self._client.configuration.host)).netloc

    @classmethod
    def of_this_pod(cls) -> "ClusterClient":
        """Create a client that uses this pod's service account. Raises ClusterError if called outside a pod."""
        # The import is deferred, because the client uses about 25 MiB and agents outside Kubernetes do not need it.
        try:
            from kubernetes.client import ApiClient, Configuration  # noqa: PLC0415
            from kubernetes.config import ConfigException, load_incluster_config  # noqa: PLC0415
        except ImportError as error:
            raise missing_package("kubernetes", needed_by="an agent of a Kubernetes node") from error

        configuration = Configuration()
        try:
            load_incluster_config(configuration)
        except ConfigException as error:
            raise ClusterError(f"this is not a Kubernetes pod ({error})") from error
        # Callers retry with their own backoff.
        configuration.retries = False
        client = ApiClient(configuration)
        client.rest_client.pool_manager.connection_pool_kw.update(
            ssl_context=tls_context(), socket_options=_SOCKET_OPTIONS
        )
        return cls(client)

    def list(self, resource: Resource, *, not_older_than: str = "") -> ObjectList:
        # The list has no pages. Before Kubernetes 1.34, the API server reads pages from etcd instead of its cache.
        parameters = resource.filters() + ([f"resourceVersion={not_older_than}"] if not_older_than else [])
        query = f"?{'&'.join(parameters)}" if parameters else ""
        return self._read("GET", resource.path + query, ObjectList)

    def versions(self, group: str) -> tuple[str, ...]:
        try:
            return tuple(served.version for served in self._read("GET", f"/apis/{group}", _ApiGroup).versions)
        except Missing:
            return ()

    def check_ready(self) -> None:
        # All clients may read this path, unless the cluster has withdrawn that permission.
        with suppress(cluster_api.Forbidden):
            self._body(self._request("GET", "/readyz"))

    def watch(
        self, resource: Resource, version: str, *, opened: Callable[[], None] = lambda: None
    ) -> Iterator[WatchEvent]:
        query = f"watch=1&resourceVersion={version}&allowWatchBookmarks=true&timeoutSeconds={cluster_api.WATCH_S}"
        query = "&".join((query, *resource.filters()))
        answer = self._request(
            "GET", f"{resource.path}?{query}", read_s=cluster_api.WATCH_S + cluster_api.ANSWER_TIMEOUT_S
        )
        try:
            opened()
            for line in _lines(answer):
                event = msgspec.json.decode(line, type=WatchEvent)
                if event.type == "ERROR":
                    raise cluster_api.Gone("the version is too old")
                yield event
        except msgspec.DecodeError as error:
            raise ClusterError(f"invalid event from {self.address} ({error})") from error
        except (OSError, _http_error()) as error:
            raise self._lost(error) from error
        finally:
            answer.response.close()

    def founder_record(self, namespace: str) -> FounderRecord | None:
        try:
            return self._read("GET", f"{_config_maps(namespace)}/{NAME}", ConfigMap).record()
        except Missing:
            return None

    def create_founder_record(self, *, founder: str, node: str, namespace: str) -> FounderRecord:
        return self._write("POST", _config_maps(namespace), founder=founder, node=node, namespace=namespace)

    def replace_founder_record(
        self, before: FounderRecord, *, founder: str, node: str, namespace: str
    ) -> FounderRecord:
        path = f"{_config_maps(namespace)}/{NAME}"
        return self._write("PUT", path, founder=founder, node=node, namespace=namespace, version=before.version)

    def publish(
        self,
        node: str,
        annotations: Mapping[str, str],
        *,
        labels: Mapping[str, str | None] | None = None,
        conditions: Sequence[NodeCondition] = (),
    ) -> None:
        metadata = {"annotations": dict(annotations), **({"labels": dict(labels)} if labels else {})}
        change = {"metadata": metadata, "status": {"conditions": msgspec.to_builtins(list(conditions))}}
        self._body(self._request("PATCH", f"{cluster_api.NODES.path}/{node}/status", change))

    def post_event(self, about: ObjectReference, *, reason: str, message: str, is_warning: bool, node: str) -> None:
        now = current_time()
        event = {
            "metadata": {"generateName": "weavemesh-"},
            "involvedObject": {"apiVersion": "v1", **msgspec.to_builtins(about)},
            "type": "Warning" if is_warning else "Normal",
            "reason": reason,
            "message": message,
            "source": {"component": "weavemesh", "host": node},
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        }
        # Kubernetes keeps the Events of objects without a namespace in `default`.
        path = f"{cluster_api.NAMESPACES.path}/{about.namespace or 'default'}/events"
        self._body(self._request("POST", path, msgspec.to_builtins(event)))

    def close(self) -> None:
        """Close all connections."""
        self._client.close()

    def _write(
        self, method: str, path: str, *, founder: str, node: str, namespace: str, version: str | None = None
    ) -> FounderRecord:
        body = config_map(founder=founder, node=node, namespace=namespace, version=version)
        record = self._read(method, path, ConfigMap, body).record()
        if record is None:
            raise ClusterError("it did not store the founder record")
        return record

    def _read(self, method: str, path: str, answer: type[ResponseT], body: object = None) -> ResponseT:
        content = self._body(self._request(method, path, body))
        try:
            return msgspec.json.decode(content, type=answer)
        except msgspec.DecodeError as error:
            raise ClusterError(f"invalid answer from {self.address} ({error})") from error

    def _request(
        self, method: str, path: str, body: object = None, *, read_s: float = cluster_api.ANSWER_TIMEOUT_S
    ) -> "RESTResponse":
        # The API server compresses only large responses, such as the list of all nodes, and no watch.
        headers = {"Accept": "application/json", "Accept-Encoding": "gzip"}
        if method == "PATCH":
            headers["Content-Type"] = _PATCH
        request = self._client.param_serialize(
            method, path, header_params=headers, body=body, auth_settings=["BearerToken"]
        )
        try:
            answer = self._client.call_api(*request, _request_timeout=(CONNECT_TIMEOUT_S, read_s))
            if answer.status < 300:
                return answer
            message = _error_message(answer.read())
        except (OSError, _http_error(), _api_error()) as error:
            raise ClusterError(
                f"no connection to {self.address} ({root_cause(error)})", remedy=_connection_remedy(error)
            ) from error
        raise _ERRORS.get(answer.status, ClusterError)(
            f"{method} {path.partition('?')[0]} failed at {self.address}: {message}"
        )

    def _body(self, answer: "RESTResponse") -> memoryview:
        """Read the body of a response. Raises ClusterError if the connection breaks or times out first.

        The list of 500 nodes has 7 MiB. As `bytes`, it would be copied while it is read, and malloc would keep that
        memory in the arena of each thread that has ever listed them. A memory map returns to the kernel after use.
        """
        body = mmap.mmap(-1, _CHUNK_BYTES, flags=mmap.MAP_PRIVATE)
        try:
            for chunk in answer.response.stream(_CHUNK_BYTES, decode_content=True):
                needed_bytes = body.tell() + len(chunk)
                if needed_bytes > len(body):
                    body.resize(2 * needed_bytes)
                body.write(chunk)
        except (OSError, _http_error()) as error:
            raise self._lost(error) from error
        return memoryview(body)[: body.tell()]

    def _lost(self, error: Exception) -> ClusterError:
        return ClusterError(f"connection lost to {self.address} ({root_cause(error)})")


def _connection_remedy(error: Exception) -> str:
    """Return the remedy for a connection that could not be opened."""
    cause = _innermost(error)
    if isinstance(cause, ssl.SSLCertVerificationError) and cause.verify_code in _NAME_MISMATCH:
        return (
            "give `weavemesh manifest --api-server` (Helm: apiServer) a name or address that the API server's "
            "certificate has, or add this one to it (kubeadm: certSANs; k3s: --tls-san)"
        )
    if isinstance(cause, ssl.SSLCertVerificationError):
        return cluster_api.WRONG_SERVER
    if api_server.configured_host(os.environ):
        return (
            "check that it runs and that firewalls admit this node, or correct the address in `weavemesh manifest "
            "--api-server` (Helm: apiServer)"
        )
    return (
        "check that it and kube-proxy run; if this node is outside the control plane's private network, install with "
        "`weavemesh manifest --api-server HOST:PORT` (Helm: apiServer) and the address from `kubectl cluster-info`"
    )


def tls_context() -> ssl.SSLContext:
    """Return a TLS context that verifies the API server as kubectl does. The client adds the cluster's CA to it.

    From Python 3.13 on, the client's default context requires key identifiers, which the certificates of older clusters
    lack.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.hostname_checks_common_name = False
    # A cluster's CA may be an intermediate certificate whose root is not given to pods.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


class _GroupVersion(msgspec.Struct):
    version: str


class _ApiGroup(msgspec.Struct):
    """metav1.APIGroup, the response that lists the served versions of an API group."""

    versions: tuple[_GroupVersion, ...] = ()


class _Status(msgspec.Struct):
    """metav1.Status, the body of an error response from the API server."""

    message: str = ""
    code: int = 0


def _error_message(content: bytes) -> str:
    try:
        status = msgspec.json.decode(content, type=_Status)
    except msgspec.DecodeError:
        return "this is not a Kubernetes response"
    return f"{status.code} {status.message}"


def _lines(answer: "RESTResponse") -> Iterator[bytes]:
    """Yield the non-empty lines of a streaming response as they arrive."""
    rest = b""
    for chunk in answer.response.stream(amt=None, decode_content=True):
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > EVENT_BYTES_MAX:
            raise ClusterError("an event is too long")
        yield from (line for line in lines if line)


def _config_maps(namespace: str) -> str:
    return f"/api/v1/namespaces/{namespace}/configmaps"


def _http_error() -> type[Exception]:
    from urllib3.exceptions import HTTPError  # noqa: PLC0415

    return HTTPError


def _api_error() -> type[Exception]:
    from kubernetes.client.exceptions import ApiException  # noqa: PLC0415

    error: type[Exception] = ApiException
    return error


def _innermost(error: Exception) -> BaseException:
    cause: BaseException = error
    while (inner := cause.__cause__ or cause.__context__) is not None:
        # A chunked response that ends early fails while the next chunk's length is parsed, which explains nothing.
        if type(inner) is ValueError:
            break
        cause = inner
    return cause


def root_cause(error: Exception) -> str:
    """Return the message of the error's root cause, which is usually the most informative."""
    cause = _innermost(error)
    if isinstance(cause, socket.timeout):
        return "no answer in time"
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"certificate verify failed: {cause.verify_message.removesuffix('.')}"
    return (getattr(cause, "strerror", None) or str(cause) or type(cause).__name__).splitlines()[0]
