"""`weavemesh policy` and `weavemesh why` on two hosts without Kubernetes."""

import json

import pytest
import yaml

from tests.toolkit.agent import file_of, start_mesh
from tests.toolkit.lab import wait_until
from tests.toolkit.policy_shapes import returned
from tests.toolkit.saved_text import WAYS

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

DATABASE = "policies: {database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}}"


def test_policies_are_applied_explained_and_deleted(pair):
    one, other = pair
    start_mesh(one, other)
    one.add_container("db")
    other.add_container("web")
    other.add_container("guest")
    wait_until(lambda: "app=guest" in one.weavemesh("ps", "--all").stdout, what="the labels of the other host")
    one.write_file("/etc/db.yaml", DATABASE)

    assert one.weavemesh("policy", "apply", "/etc/db.yaml").stdout == "policy/database created\n"
    assert one.weavemesh("policy", "apply", "/etc/db.yaml").stdout == "policy/database unchanged\n"
    one.write_file("/etc/db.yaml", DATABASE.replace("5432", "5433"))
    assert one.weavemesh("policy", "apply", "/etc/db.yaml").stdout == "policy/database configured\n"
    assert json.loads(one.weavemesh("policy", "list", "--json").stdout) == [
        {
            "name": "database",
            "source": "local",
            "selects": "app=db",
            "pods": 1,
            "unsupported": [],
            "selects_host": False,
        }
    ]

    egress, ingress, *_ = one.weavemesh("why", "web", "db", "tcp/5433").stdout.splitlines()
    assert egress == "egress is allowed: no policy restricts connections from web"
    assert ingress == "ingress is allowed: database allows it"
    denied = one.weavemesh("why", "guest", "db", "tcp/5433").stdout.splitlines()[1]
    assert denied.startswith("ingress is denied: database restricts connections to db, and no rule allows it; ")
    assert denied.endswith("add an ingress rule for app=guest and tcp/5433 to database")
    assert other.weavemesh("why", "guest", "db", "tcp/5433").stdout.startswith("egress is allowed: ")

    one.write_file("/etc/db.yaml", DATABASE.replace("tcp/5432", "5432"))
    refused = one.weavemesh("policy", "apply", "/etc/db.yaml", check=False)
    assert refused.returncode == 1
    assert "`policies.database.in[0].ports` is a number; write it like tcp/80" in refused.stderr

    assert one.weavemesh("policy", "delete", "database").stdout == "policy/database deleted\n"
    assert one.weavemesh("policy", "list").stdout == ""
    assert "ingress is allowed" in one.weavemesh("why", "guest", "db", "tcp/5433").stdout


@pytest.mark.long
def test_policies_that_powershell_has_saved_from_kubectl_are_enforced(pair):
    one = pair[0]
    one.weavemesh("up")
    address = one.add_container("db")[1][0]
    web, guest = (one.add_container(name)[0] for name in ("web", "guest"))
    item = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", **returned("from-an-application")}
    for version, outcome in (("1", "created"), ("2", "unchanged")):
        item["metadata"]["resourceVersion"] = version
        file_of(one, "/etc/x").write_bytes(WAYS["powershell"](yaml.dump({"kind": "List", "items": [item]})))
        assert one.weavemesh("policy", "apply", "/etc/x").stdout == f"policy/from-an-application {outcome}\n"
    assert web.answers(address)
    assert not guest.answers(address, seconds=1)
