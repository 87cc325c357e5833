"""`status` and `why` name a container that does not use the mesh's DNS server."""

import pytest
from msgspec.structs import replace

from tests.toolkit.made_up_mesh import MadeUpAgent, MadeUpMesh
from weavemesh.containers.dns.requests import DnsStatus, Replicas
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.operations.status import container_dns
from weavemesh.operations.status.why import explain

DNS = DnsStatus(domain="mesh.internal", upstream=(), entries=0, answered=0, dropped=0)


class Agent(MadeUpAgent):
    """The first of two hosts. It runs `cache`, and `web` without the DNS options. The other one runs `db`."""

    def __init__(self):
        mesh = MadeUpMesh(2)
        super().__init__(mesh, 0)
        self.pods = tuple(
            PodStatus(ident=f"_docker/{name}", pod=name, addresses=pod.addresses, host_interface="", container_id=name)
            for name in ("web", "cache")
            for pod in [mesh.add_pod(name, 0)]
        )
        mesh.add_pod("db", 1)

    def status(self, query):
        return replace(super().status(query), dns=DNS, pods=self.pods, without_mesh_dns=("web",))

    def ring_lookup(self, request):
        name = request.subject.removesuffix(".mesh.internal")
        address = next((entry.addresses[0] for entry in self.names(None) if entry.name == name), name)
        return super().ring_lookup(replace(request, subject=address))

    def names_replicas(self, _):
        return Replicas(addresses=None)


def test_the_status_has_a_note_unless_the_host_runs_no_dns_server():
    report = Agent().status(None)
    (note,) = container_dns.notes(report)
    assert note.startswith("web does not use the mesh's DNS server") and "`weavemesh dns-args`" in note
    assert not [*container_dns.notes(replace(report, dns=None))]


@pytest.mark.parametrize(
    ("start", "destination", "warns"),
    [
        ("web", "db", True),
        ("10.32.0.2", "db", True),
        ("web", "node2", True),
        ("web", "cache.mesh.internal", True),
        ("web", "cache", False),
        ("web", "10.32.1.2", False),
        ("cache", "db", False),
        ("db", "web", False),
        ("web", None, False),
    ],
)
def test_why_warns_of_a_name_that_only_the_mesh_resolves(start, destination, warns):
    assert ("`weavemesh dns-args`" in explain(Agent(), start, destination)[0]) == warns
