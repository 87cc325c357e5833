"""A container that uses another one's network adds its labels to that one's."""

from weavemesh.containers.description.facts import Facts
from weavemesh.containers.description.publish import describe
from weavemesh.containers.description.sidecars import with_sidecars
from weavemesh.mesh.directory.model import OWN_RESOLVERS_LABEL, PROJECT_LABEL, SERVICE_LABEL


def container(name, network_of="", labels=()):
    return Facts(id=f"id-{name}", name=name, network_of=network_of, labels=dict(labels))


def test_the_owner_is_found_by_id_by_name_and_through_another_sidecar():
    owners = {"a": "id-base", "b": "base", "c": "id-a", "orphan": "gone", "x": "y", "y": "x"}
    sidecars = (container(name, owner, {"is": name}) for name, owner in owners.items())
    base, *_ = with_sidecars([container("base"), *sidecars])
    assert base.member_labels == ({"is": "a"}, {"is": "b"}, {"is": "c"})


def test_a_sidecar_does_not_move_its_owner_into_its_project():
    labels = {PROJECT_LABEL: "shop", SERVICE_LABEL: "proxy", OWN_RESOLVERS_LABEL: "true", "role": "secret"}
    for own in ({}, {PROJECT_LABEL: "blog"}, {PROJECT_LABEL: "shop"}):
        base, _ = with_sidecars([container("base", labels=own), container("side", "base", labels)])
        description = describe(base, "engine")
        of_service = {SERVICE_LABEL: "proxy"} if description.project == "shop" else {}
        assert description.project == own.get(PROJECT_LABEL, "")
        assert description.label_sets == (own, own | of_service | {"role": "secret"})
