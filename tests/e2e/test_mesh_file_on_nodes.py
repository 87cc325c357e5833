"""`apply` and `status` say which Kubernetes nodes follow the mesh file, and these pass it on."""

import json

import pytest

from tests.toolkit import office
from tests.toolkit.agent import SECRET_FILE, wait_for_code, wait_until_well
from tests.toolkit.mesh_file import DATABASE, anchor_of, apply, found_mesh, invite, policies_of
from tests.toolkit.node_agent import start_node, stop_node, tell_nodes

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

ROUTED = f"{DATABASE}routes:\n  {office.NETWORK}: [node]\n"


def test_a_node_is_named_until_it_has_the_routes_and_then_passes_the_file_on(lab):
    one, node, late = lab.lan("one", "node", "late")
    office.office_behind(lab, node)
    found_mesh(one)
    node.write_file(SECRET_FILE, one.run("cat", SECRET_FILE).stdout)

    def start(**variables):
        start_node(node, "192.0.2.1", **variables)
        tell_nodes([node], {node: ("192.0.2.2",)})
        wait_until_well(one, node)

    start()
    said = apply(one, DATABASE).stdout
    assert "applied on 1 of 1 host" in said and "its policies do not apply on Kubernetes nodes" in said
    wait_until_well(one, node)
    said = apply(one, ROUTED).stdout
    assert "applied on 1 of 2 hosts" in said and "do not apply on node" in said and "WEAVEMESH_ADMIN" in said
    (missing,) = json.loads(apply(one, ROUTED, "--json").stdout)["missing"]
    assert (missing["nickname"], missing["reason"]) == ("node", "no-key")
    for machine in (one, node):
        wait_for_code(machine, "admin-key-missing")

    stop_node(node)
    start(WEAVEMESH_ROUTE=f"{office.NETWORK}=node")
    assert "applied on 1 of 1 host" in apply(one, ROUTED).stdout
    named = f"{ROUTED}names: {{printer: {office.PRINTER}}}\n"
    assert "do not apply on node" in apply(one, named).stdout
    assert "the routes, names and resolvers of the mesh file" in one.weavemesh("status").stdout

    stop_node(node)
    start(WEAVEMESH_ADMIN=anchor_of(one))
    assert "applied on 2 of 2 hosts" in apply(one, named).stdout
    office.wait_for_answer(one)
    one.weavemesh("stop")
    late.weavemesh(*invite(node))
    office.wait_for_answer(late)
    assert (policies_of(late), policies_of(node)) == ([("database", "mesh file")], [])
