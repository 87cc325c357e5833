"""Input beyond a limit is refused before it costs time or memory, and input below it costs no more than its size."""

import io
import json
import os
import subprocess
import sys
from ipaddress import IPv4Address

import msgspec
import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.cli.mesh_file_host import MeshFileHost
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import policy_files
from weavemesh.cli.shared.confirmation import confirm
from weavemesh.config import options_file
from weavemesh.containers.compose.files import refuse_huge
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.policy.preview.requests import HostInventory, Inventory, Member
from weavemesh.policy.sources import LOCAL, Source

CAPPED = """
import json, resource, sys
from weavemesh.cli.main import main

resource.setrlimit(resource.RLIMIT_AS, (400 << 20, 400 << 20))
resource.setrlimit(resource.RLIMIT_CPU, (90, 90))
for words in json.loads(sys.argv[1]):
    print("status", main(words), file=sys.stderr, flush=True)
"""
POLICY = {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "spec": {"podSelector": {}}}


def policies(count):
    return "policies:\n" + "".join(f"  p{n}: {{for: app=a{n}, in: [{{from: app=b{n}}}]}}\n" for n in range(count))


def with_rules(rules, *, direction="in", subject="app=db"):
    return json.dumps({"policies": {"p": {"for": subject, direction: rules}}})


def address(number):
    return str(IPv4Address("10.32.0.0") + number)


def aliased_rules():
    rules = ", ".join(f"{{from: app=b{n}}}" for n in range(400))
    others = "".join(f"  p{n}: {{for: app=a, in: *rules}}\n" for n in range(400))
    return f"policies:\n  first: {{for: app=a, in: &rules [{rules}]}}\n{others}"


def merge_keys():
    return "a0: &a0 {a: b}\n" + "".join(f"a{n + 1}: &a{n + 1} {{<<: [*a{n}, *a{n}]}}\n" for n in range(60))


def nested_networks():
    blocks, exceptions = (f"2001::/{n}" for n in range(16, 110)), (f"!2001::{n:x}" for n in range(300))
    return with_rules([{"from": [*blocks, *exceptions]}])


BEYOND = {
    "ten-times": (policies(60_000), "more than 100,000 keys and values in one document"),
    "twice": (policies(10_000), "larger than 256 KiB"),
    "many-documents": ("".join(json.dumps(POLICY | {"metadata": {"name": f"p{n}"}}) for n in range(5000)), "256 KiB"),
    "aliases": (aliased_rules(), "aliases expand to more than 100,000"),
    "merge-keys": (merge_keys(), "more than 100,000"),
    "empty-lists": ("[" + "[]," * 2_500_000 + "[]]", "more than 100,000"),
    "empty-documents": ("---\n" * 2_000_000, "more than 250,000 keys and values in all files"),
    "deep-json": ("[" * 4_000_000, "more than 100 levels"),
    "deep-yaml": ("- " * 4_000_000, "more than 100 levels"),
    "directives": ("".join(f"%TAG !t{n}! x\n" for n in range(400_000)) + "---\n", "%TAG directive"),
    "number": ('{"policies": ' + "9" * 1_000_000 + "}", "thousands of digits"),
    "nested-networks": (nested_networks(), "more than 20,000 exceptions"),
}


def test_input_beyond_a_limit_is_refused_under_a_cap_on_memory(tmp_path):
    expected = {
        ("apply", "--dry-run", "/dev/zero"): "/dev/zero is larger than 8 MiB",
        ("policy", "apply", "-"): "standard input is larger than 8 MiB",
        ("policy", "apply", "twice"): "too many policies for one host, which can have 256 KiB",
        ("manifest", "--encryption-secret", "-"): "larger than 8 KiB",
    }
    for name, (text, message) in BEYOND.items():
        (tmp_path / name).write_text(text)
        expected["apply", "--dry-run", name] = message
    with open("/dev/zero", "rb") as endless:
        done = subprocess.run(
            [sys.executable, "-c", CAPPED, json.dumps([*expected])],
            stdin=endless,
            cwd=tmp_path,
            env=os.environ | {"WEAVEMESH_RUN_DIR": str(tmp_path)},
            capture_output=True,
            text=True,
            check=False,
        )
    assert done.returncode == 0, done.stderr
    *errors, _ = done.stderr.split("status 1\n")
    for message, error in zip(expected.values(), errors, strict=True):
        assert message in error and "; " in error


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = MeshFileHost(tmp_path, monkeypatch)
    host.ipam = replace(host.ipam, ipv6_range="fd12::a20:0/108")
    members = (Member(int(IPv4Address(address(n))), f"c{n}", "container", labels={"app": f"a{n}"}) for n in range(50))
    host.inventory = Inventory(hosts=(HostInventory(peer=sample.A, members=tuple(members)),))
    return host


def test_the_limits_hold_for_all_files_together(host, tmp_path, monkeypatch, capsys):
    (folder := tmp_path / "files").mkdir()
    for name in "abc":
        (folder / f"{name}.yaml").write_text("#" * 3_000_000)
    assert host.run("apply", "--dry-run", str(folder)) == 1
    assert "c.yaml, the input is larger than 8 MiB" in capsys.readouterr().err
    monkeypatch.setattr(policy_files, "FILES_MAX", 2)
    assert host.run("apply", "--dry-run", str(folder)) == 1
    assert "more than 2 files" in capsys.readouterr().err


def test_a_link_to_a_missing_file_is_unreadable(host, tmp_path, capsys):
    (link := tmp_path / "mesh.yaml").symlink_to("missing")
    assert host.run("apply", str(link)) == 1
    assert "cannot be read: No such file" in capsys.readouterr().err


def test_a_large_rendered_chart_is_still_read(host, tmp_path):
    fields = "".join(f"  field{n}:\n    description: {'word ' * 30}\n    type: string\n" for n in range(2500))
    definition = f"kind: CustomResourceDefinition\nspec:\n{fields}---\n"
    (file := tmp_path / "chart.yaml").write_text(definition * 9 + policies(1))
    assert file.stat().st_size > 4 << 20 and host.run("apply", "--dry-run", str(file)) == 0


def test_each_of_many_policies_may_use_an_alias(host, tmp_path):
    others = "".join(f"  p{n}: {{<<: *common, for: app=a{n}}}\n" for n in range(600))
    (file := tmp_path / "mesh.yaml").write_text(f"policies:\n  first: &common {{for: app=db, in: none}}\n{others}")
    assert host.run("apply", "--dry-run", str(file)) == 0


def test_a_stored_policy_beyond_the_limit_on_exceptions_keeps_its_meaning():
    (policy,), problems = Source((msgspec.Raw(nested_networks().encode()),)).read(LOCAL)
    assert not problems and [len(network.excepted) for network in policy.ingress[0].peers] == [300] * 94


def test_an_endless_options_file_or_compose_file_is_refused(tmp_path):
    (link := tmp_path / "endless").symlink_to("/dev/zero")
    with pytest.raises(UserError, match="larger than 256 KiB"):
        options_file.read(link)
    with pytest.raises(UserError, match="larger than 8 MiB"):
        refuse_huge([link])
    refuse_huge([tmp_path, tmp_path / "missing"])


def test_a_long_answer_to_a_question_is_not_read_to_its_end(monkeypatch):
    monkeypatch.setattr("sys.stdin", answer := io.StringIO("y" * 1_000_000))
    with pytest.raises(UserError, match="answer yes"):
        confirm(["this closes ssh"])
    assert 0 < answer.tell() < 10_000


def networks(count):
    blocks = [f"{address(4 * n)}/30" for n in range(count)]
    return with_rules([{"from": [*blocks, *(f"!{address(4 * n)}" for n in range(count))]}])


def repeated_networks(count):
    return with_rules([{"from": [*["10.0.0.0/8"] * count, *(f"!{address(2 * n)}" for n in range(count))]}])


def rules_of_each_family(count):
    ipv4 = [{"to": ["0.0.0.0/0", f"!192.168.{n}.0/24"]} for n in range(count)]
    return with_rules([*ipv4, *({"to": ["::/0", "!fc00::/7", f"!2001::{n}"]} for n in range(count))], direction="out")


def negated_selectors(count):
    return with_rules([{"from": [f"app{operator}a{n}" for n in range(count) for operator in ("=", "!=")]}])


def doubtful_values(count):
    return with_rules("none", subject=f"app in ({','.join(f'a;{n}' for n in range(count))})")


def many_names(count):
    return with_rules("none", subject=f"name in ({','.join(f'{kind}{n}' for n in range(count) for kind in 'ac')})")


def many_words(count):
    return with_rules("none", subject=",".join(f"{kind}{n}" for n in range(count) for kind in "ac"))


def names_for_labels(count):
    return json.dumps({"policies": {f"p{n}": {"for": f"c{n}", "in": "none"} for n in range(count)}})


def calls_of(act):
    calls = 0

    def count(*_):
        nonlocal calls
        calls += 1

    sys.setprofile(count)
    try:
        act()
    finally:
        sys.setprofile(None)
    return calls


@pytest.mark.parametrize(
    "shape",
    [
        policies,
        networks,
        repeated_networks,
        rules_of_each_family,
        negated_selectors,
        doubtful_values,
        many_names,
        many_words,
        names_for_labels,
    ],
)
def test_twice_the_input_takes_about_twice_the_calls(host, tmp_path, shape):
    def cost(count):
        common = {"kind": "container", "namespace": "", "labels": {}, "ports": (), "peer": sample.A, "nickname": "n1"}
        host.names = [NameStatus(name=f"c{n}", addresses=(address(n),), **common) for n in range(count)]
        (file := tmp_path / "mesh.yaml").write_text(shape(count))
        return calls_of(lambda: host.run("apply", "--dry-run", str(file)))

    cost(1)
    assert cost(240) < 2.3 * cost(120)
