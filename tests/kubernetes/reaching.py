"""Requests from a machine or a pod that may get no response."""

from contextlib import suppress

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.pod import HTTP_S, WEB_PORT, get_from
from tests.toolkit.lab import NetworkNamespace


def try_get(client: NetworkNamespace, address: str, path: str, *, port: int = WEB_PORT) -> str:
    """The response of a web server; empty if there is none."""
    with suppress(OSError):
        return get_from(client, address, path, port=port)
    return ""


def api_answers(cluster: Cluster, client: NetworkNamespace) -> bool:
    """Whether the API server answers a machine or a pod at the address of its Service."""
    url = f"https://{cluster.installer.api_service_ip}/version"
    return "gitVersion" in client.run("curl", "-sk", "--noproxy", "*", "-m", f"{HTTP_S:g}", url, check=False).stdout
