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
        ("resolvers", "'*.example.com': 172.20.0.53", "has a wildcard"),
        ("names", "web: '*.example.com'", "has a wildcard"),
        ("names", "'*': web", "not a valid wildcard"),
        ("names", "'*.com.': web", "not a valid wildcard"),
        ("names", "'a.*.example.com': web", "not a valid wildcard"),
        ("names", "'*.*.example.com': web", "not a valid wildcard"),
        ("names", "'*a.example.com': web", "not a valid wildcard"),
        ("names", "'*.a.localhost': web", "reserved"),
        ("names", "'*.mesh.internal': web", "would hide all containers"),
        ("names", "'*.example.com': proxy.example.com", "a cycle of names"),
        ("names", "*.example.com: web", "needs quotes"),
        ("names", "{a: web, *.example.com: web}", "needs quotes"),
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


def test_wildcards_are_written_under_names_and_signed_in_their_own_section(read):
    content = read("names:\n  '*.Apps.example.com.': proxy.example.com\n  proxy.example.com: proxy.vps1\n")
    assert content.names == {"proxy.example.com": ("proxy.vps1",)}
    assert content.wildcard_names == {"*.apps.example.com": ("proxy.example.com",)}
    assert read(as_text(content)) == content
    assert changes(Content(), content)["name/*.apps.example.com"] == "created"
    with pytest.raises(UserError, match="there is no section 'wildcard_names'"):
        read("wildcard_names: {'*.example.com': web}")


def test_wildcards_share_the_limit_of_resolvers(read):
    def file(*, wildcards):
        names = [f"n{number}" for number in range(200)] + [f"'*.w{number}.example'" for number in range(wildcards)]
        resolvers = "".join(f"  r{number}.example: 172.20.0.53\n" for number in range(30))
        return f"resolvers:\n{resolvers}names:\n" + "".join(f"  {name}: web\n" for name in names)

    assert len(read(file(wildcards=2)).all_names) == 202
    with pytest.raises(UserError, match="wildcards of `names` have more than 32 entries"):
        read(file(wildcards=3))


@pytest.mark.parametrize("section", ["resolvers", "names"])
def test_a_list_needs_no_brackets(read, section):
    content = read(f"{section}:\n  office.lan: 172.20.0.53, 172.20.0.54,fd20::1\n")
    assert getattr(content, section) == {"office.lan": ("172.20.0.53", "172.20.0.54", "fd20::1")}
