"""Tests that mesh files are parsed in every layout, that errors give the line number, and that output round-trips."""

import json
from ipaddress import ip_network

import pytest

from tests.toolkit.policy_recipes import recipes
from tests.toolkit.saved_text import WAYS
from weavemesh.access.admin.mesh_file import MeshFiles, as_text, changes
from weavemesh.access.admin.revision import Content, Gateway, Revision
from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.policy_files import read_into
from weavemesh.credentials.admin_key import AdminKey
from weavemesh.policy.formats.files import PolicyFiles

PEERS = {"host2": "b" * 16, "host3": "c" * 16, "no": "d" * 16, "007": "e" * 16}
POLICIES = "policies:\n  database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}\n"
ROUTES = "routes:\n  172.20.0.0/24: [host2, host3]\n"
NOTHING = Content()


def read(*texts, peers=PEERS, before=NOTHING):
    files = MeshFiles()
    for number, text in enumerate(texts, start=1):
        files.add(text, name=f"file{number}")
    return files.content(peers=peers, before=before, mesh=[ip_network("10.32.0.0/12")])


@pytest.mark.parametrize("way", WAYS)
def test_every_encoding_gives_the_same(way):
    assert read(user_text.decode_unicode(WAYS[way](POLICIES + ROUTES), what="it")) == read(POLICIES + ROUTES)


@pytest.mark.parametrize(
    "texts",
    [
        [POLICIES, ROUTES],
        [ROUTES + POLICIES],
        [f"---\n{POLICIES}---\n{ROUTES}---\n", "# nothing\n", ROUTES],
        [POLICIES + "routes:\n  172.20.0.0/24:\n    - host2\n    - host3\n"],
        [POLICIES + "routes: {'172.20.0.0/24': 'host2,host3'}"],
        [POLICIES + "routes:\n", "policies:\n" + ROUTES.replace(" [", "\xa0[")],
        [POLICIES, json.dumps([{"routes": {"172.20.0.0/24": ["host2", "host3"]}}])],
    ],
)
def test_every_layout_gives_the_same(texts):
    content = read(*texts)
    assert [*content.policies] == ["database"]
    assert content.routes == {"172.20.0.0/24": (Gateway("host2", "b" * 16), Gateway("host3", "c" * 16))}


@pytest.mark.parametrize(
    ("text", "line", "words"),
    [
        ("routes:\n  172.20.0.1/24: [host2]", 4, "has host bits set"),
        ("routes:\n  0.0.0.0/0: [host2]", 4, "default routes"),
        ("routes:\n  10.32.5.0/24: [host2]", 4, "overlaps the mesh's range"),
        (f"{ROUTES}  172.20.0.0/16: [host2]", 5, "overlaps the route"),
        (f"{ROUTES}  172.20.0.0/24: [host2]", 5, "is there twice"),
        (f"{ROUTES}---\nroutes: {{172.20.0.0/24: host3}}", 6, "overlaps the route"),
        ("routes:\n  172.20.0.0/24: [host9]", 4, "no host of the mesh is called 'host9'"),
        ("routes:\n  172.20.0.0/24:", 4, "no list of gateways"),
        ("routes:\n  172.20.0.0/24: []", 4, "1 to 8 gateways"),
        ("routes:\n  172.20.0.0/24: {via: host2}", 4, "no list of gateways"),
        ("routes:\n  172.20.0.0/24: ${GATEWAY}", 4, "| weavemesh apply -`"),
        ("routes:\n  - 172.20.0.0/24: [host2]", 3, "without a dash"),
        ("route:\n  172.20.0.0/24: [host2]", 3, "write `routes`"),
        ("routes:\n172.20.0.0/24: [host2]", 4, "indent it"),
        ("  web: {for: app=web, inn: none}", 3, "unknown field `inn`"),
        (f"---\nkind: NetworkPolicy\nmetadata: {{name: x}}\n{ROUTES}", 6, "inside a Kubernetes object"),
    ],
)
def test_a_wrong_file_gets_an_error_with_its_line(text, line, words):
    with pytest.raises(UserError) as raised:
        read(POLICIES + text)
    assert "file1" in raised.value.sentence and f"line {line}" in raised.value.sentence and words in str(raised.value)


def test_policy_apply_sends_a_file_with_routes_to_apply():
    with pytest.raises(UserError, match=r"line 3: .*`weavemesh apply`"):
        PolicyFiles().add(POLICIES + ROUTES, name="mesh.yaml")


ODD = """\
policies:
  "007": {for: "note=a\\u2014b,x=no", in: none}
routes: {"fd20::/64": [no, 007], 203.0.113.7: host2}
"""


@pytest.mark.parametrize(
    "text",
    [
        "policies: {}",
        ROUTES,
        ODD,
        *(json.dumps(one.document) for one in recipes() if one.document.get("kind") != "ClusterNetworkPolicy"),
    ],
)
def test_what_is_shown_after_signing_reads_the_same(text):
    content = read(text, POLICIES.replace("database", "other"))
    signed = Revision.sign(AdminKey.generate(), content, number=2, ring_id="ring", parent=None)
    shown = as_text(Revision.decode(signed.encode()).content())
    assert set(changes(content, read(shown)).values()) == {"unchanged"}


def test_a_gateway_keeps_its_id_while_its_name_is_unknown_or_shared():
    before = read(ROUTES)
    assert read(ROUTES, peers={"host2": None}, before=before) == before
    replaced = read(ROUTES, peers={"host2": "z" * 16}, before=before)
    assert changes(before, replaced) == {"route/172.20.0.0/24": "configured"}


def test_the_order_of_gateways_is_a_change_and_a_missing_entry_a_deletion():
    after = read(ROUTES.replace("host2, host3", "host3, host2"))
    assert changes(read(POLICIES + ROUTES), after) == {
        "route/172.20.0.0/24": "configured",
        "policy/database": "deleted",
    }


def test_a_file_that_is_too_large_is_refused():
    many = "".join(f"  p{number}: {{for: app=a{number}, in: none}}\n" for number in range(5000))
    with pytest.raises(UserError, match="larger than"):
        read(f"policies:\n{many}").pack()


def test_a_gateway_that_was_given_by_id_does_not_move_to_a_host_of_that_name(tmp_path):
    gone, namesake, files = 16 * "a", 16 * "b", MeshFiles()
    (tmp_path / "mesh.yaml").write_text(f"routes: {{172.20.0.0/24: {gone}}}")
    read_into(files, [str(tmp_path / "mesh.yaml")], is_recursive=False)
    before = files.content(peers={gone: gone}, before=Content(), mesh=[])
    assert files.content(peers={gone: namesake}, before=before, mesh=[]) == before
