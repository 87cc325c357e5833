"""Tests that the live map's search finds what `ps --all` and `why` accept."""

import pytest
from msgspec.structs import replace

from tests.toolkit.made_up_mesh import MadeUpAgent, shop
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.mesh.directory.model import DEVICE_LABEL
from weavemesh.operations.ui.search import Match, search

CONTAINER_ID = "0123456789abcdef" * 4


def found(text):
    mesh = shop()
    database = mesh.pods[5] = replace(mesh.pods[5], addresses=("10.32.3.2", "fd00::a20:302"))
    mesh.add_pod("laptop", 0, {DEVICE_LABEL: "true", "role": "admin"})
    mesh.add_pod("console", 0, {"role": "administrator"})
    mesh.pods.append(replace(database, kind="custom", name="added", namespace="", addresses=database.addresses[:1]))
    mesh.aliases = {"front": tuple(pod.addresses[0] for pod in mesh.pods[:2])}
    mesh.signed_names = {"sql.example.com": database.addresses[1:], "printer": ("172.20.0.9",)}
    answers = mesh.answers()
    route = RouteStatus(network="172.20.0.0/24", gateways=(), peers=(), state="no-gateway")
    answers = replace(
        answers,
        mesh=replace(answers.mesh, report=replace(answers.mesh.report, routes=(route,))),
        hosts=(*answers.hosts[:3], replace(answers.hosts[3], container_ids={CONTAINER_ID: "10.32.3.2"})),
    )
    return search(answers, MadeUpAgent(mesh, 0), text)


def names(matches):
    return [match.name for match in matches]


@pytest.mark.parametrize(
    "text",
    [
        *("database-0", "shop/database-0", "database-0.node4", "Database-0.mesh.internal.", "added", "sql.example.com"),
        *("10.32.3.2", "fd00::a20:302", "FD00:0::0a20:0302", "app=database", CONTAINER_ID, CONTAINER_ID[:12]),
    ],
)
def test_each_spelling_finds_the_pod(text):
    assert found(text).exact == [Match("10.32.3.2", "database-0")]


def test_an_alias_finds_all_replicas():
    assert names(found("front.mesh.internal").exact) == ["web-1", "web-2"]


def test_a_whole_label_precedes_a_part_of_one():
    matches = found("role=admin")
    assert (names(matches.exact), names(matches.partial)) == (["laptop"], ["console"])


def test_any_word_of_a_row_of_ps_matches():
    assert set(names(found("device stranger").partial)) == {"laptop", "stranger-1"}


def test_the_name_of_a_kubernetes_service_finds_the_pods_that_begin_with_it():
    assert names(found("api.shop.svc.cluster.local").partial) == ["api-1", "api-2"]


def test_hosts_are_found_by_name_and_by_their_blocks():
    assert found("node2.mesh.internal").hosts == found("10.32.1.99").owners == [shop().peers[1].name]


def test_what_is_outside_the_mesh_is_found_with_its_route():
    assert found("printer").exact == [Match("172.20.0.9", "printer", "172.20.0.0/24")]
    assert found("172.20.0.7").exact == [Match("172.20.0.7", "172.20.0.7", "172.20.0.0/24")]


@pytest.mark.parametrize("text", ["", "nothing", "<img>", "\0", "=x=", "a" * 5000, "fe80::1%eth0", "1.2.3.4.5"])
def test_other_text_finds_nothing(text):
    matches = found(text)
    assert not any((matches.exact, matches.partial, matches.hosts, matches.owners))
