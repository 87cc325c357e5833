"""Tests which entries the mesh file's `resolvers` and `names` sections accept, and that errors give the line number."""

import pytest

from weavemesh.access.admin.mesh_file import MeshFiles, as_text, changes
from weavemesh.access.admin.revision import Content
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.policy_files import read_into


@pytest.fixture
def read(tmp_path):
    def read(text):
        (tmp_path / "mesh.yaml").write_text(text)
        files = MeshFiles()
        read_into(files, [str(tmp_path / "mesh.yaml")], is_recursive=False)
        files.check_dns(domain="mesh.internal", hosts=["10.32.0.1"])
        return files.content(peers={}, before=Content(), mesh=[])

    return read


def test_entries_are_normalised_and_printed_as_a_file_with_the_same_content(read):
    content = read(
        "resolvers:\n  Office.LAN.: 172.20.0.53:53\n  consul: ['[FD20::1]:8600', 127.0.0.1:8600]\n"
        "names:\n  'no': Grafana.host1\n  nas.example.com: [172.20.0.9, 'fd20:0::9']\n  wiki: nas.example.com\n"
    )
    assert content.resolvers == {"office.lan": ("172.20.0.53",), "consul": ("[fd20::1]:8600", "127.0.0.1:8600")}
    assert content.names == {
        "no": ("grafana.host1",),
        "nas.example.com": ("172.20.0.9", "fd20::9"),
        "wiki": ("nas.example.com",),
    }
    assert read(as_text(content)) == content
    assert changes(content, Content())["resolver/consul"] == changes(content, Content())["name/wiki"] == "deleted"


@pytest.mark.parametrize(
    ("section", "entry", "cause"),
    [
        ("resolvers", "office.lan: dns.office.lan", "not the address of a server"),
        ("resolvers", "office.lan: []", "1 to 8 values"),
        ("resolvers", "office.lan: 169.254.1.1", "would loop"),
        ("resolvers", "office.lan: 127.0.0.53:53", "would loop"),
        ("resolvers", "office.lan: 10.32.0.1", "would loop"),
        ("resolvers", "office.lan: 0.0.0.0", "not the address of a server"),
        ("resolvers", "172.20.0.0/24: 172.20.0.53", "in-addr.arpa"),
        ("resolvers", "office.lan: '::ffff:169.254.1.1'", "not the address of a server"),
        ("resolvers", "office.lan: 'fe80::1'", "not the address of a server"),
        ("names", "{a: 172.20.0.9, a.mesh.internal: 172.20.0.8}", "a twice"),
        ("resolvers", "'.': 172.20.0.53", "not a DNS name"),
        ("resolvers", "a.mesh.internal: 172.20.0.53", "the mesh's own domain"),
        ("names", "'*.example.com': web", "wildcard"),
        ("names", "büro.example.com: web", "not a DNS name"),
        ("names", "web: web.mesh.internal", "a cycle of names"),
        ("names", "web: 172.20.0.9:80", "neither an address nor a name"),
        ("names", "web: 172.20.0.999", "neither an address nor a name"),
        ("names", "web: [a, b]", "neither an address nor a name"),
        ("names", "localhost: 172.20.0.9", "reserved"),
    ],
)
def test_a_wrong_entry_is_refused_with_its_line(read, section, entry, cause):
    with pytest.raises(UserError, match=f"line 3.*{cause}"):
        read(f"policies: {{}}\n{section}:\n  {entry}\n")


@pytest.mark.parametrize("section", ["resolvers", "names"])
def test_a_list_needs_no_brackets(read, section):
    content = read(f"{section}:\n  office.lan: 172.20.0.53, 172.20.0.54,fd20::1\n")
    assert getattr(content, section) == {"office.lan": ("172.20.0.53", "172.20.0.54", "fd20::1")}
