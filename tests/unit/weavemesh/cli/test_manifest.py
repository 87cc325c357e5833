"""Tests `weavemesh manifest`."""

import io
import stat
from contextlib import redirect_stdout

import pytest
import yaml

from tests.toolkit import api_server_addresses
from weavemesh import NEXT_RELEASE
from weavemesh.cli.main import main
from weavemesh.cli.manifest import FOLDERS
from weavemesh.config import node_options
from weavemesh.config.options import environment_options, flag_of
from weavemesh.credentials.admin_key import AdminKey
from weavemesh.credentials.cluster_secret import ClusterSecret


def printed(capsys, *words):
    assert main(["manifest", *words]) == 0
    out, err = capsys.readouterr()
    assert err == ""
    return out


def refused(capsys, *words):
    assert main(["manifest", *words]) in (1, 2)
    out, err = capsys.readouterr()
    assert out == ""
    assert err.count("weavemesh: ") == 1
    return err


def test_without_options_the_manifest_of_a_release_is_that_of_the_source(capsys, monkeypatch):
    monkeypatch.setattr("weavemesh.__version__", NEXT_RELEASE)
    assert printed(capsys) == (FOLDERS[-1] / "weavemesh.yaml").read_text()


@pytest.mark.parametrize(("name", "reason"), (node_options.REFUSED | node_options.IGNORED).items())
def test_an_option_that_a_node_cannot_take_is_refused_with_the_reason(capsys, name, reason):
    assert f"{flag_of(name)} is refused: {reason}; leave it out" in refused(capsys, flag_of(name))


def test_a_build_between_releases_names_its_own_image(capsys, monkeypatch):
    monkeypatch.setattr("weavemesh.__version__", "7.1.0.dev12+g1a2b3c4")
    images = [line.rpartition("/")[2] for line in printed(capsys).splitlines() if " image: " in line]
    assert images == ["weavemesh:7.1.0-dev.12.g1a2b3c4"] * 3


@pytest.mark.parametrize("words", [(), ("--uninstall",)])
def test_without_the_boot_guard_no_pod_mounts_etc(capsys, words):
    assert "path: /etc\n" in printed(capsys, *words)
    text = printed(capsys, "--no-boot-guard", *words)
    assert "boot-guard" not in text and "path: /etc\n" not in text
    for pod in (one["spec"]["template"]["spec"] for one in yaml.safe_load_all(text) if one["kind"] == "DaemonSet"):
        containers = *pod.get("initContainers", ()), *pod["containers"]
        mounted = {mount["name"] for container in containers for mount in container["volumeMounts"]}
        assert mounted == {volume["name"] for volume in pod["volumes"]}


def test_only_the_public_admin_key_is_printed(capsys, tmp_path):
    key = AdminKey.generate()
    key.write(tmp_path / "key")
    private = (tmp_path / "key").read_text().strip()
    assert f'WEAVEMESH_ADMIN value: "{key.public}@3"' in " ".join(printed(capsys, "--admin", f"{key.public}@3").split())
    for text in (private, f"{private}\n", f"{key.public} {private}", f"{key.public}@{private}"):
        assert private[-20:] not in refused(capsys, "--admin", text)


def test_options_are_checked(capsys):
    assert "'10.32.0.1/12' is not an IPv4 range" in refused(capsys, "--ipalloc-range", "10.32.0.1/12")
    assert "'9' is not a number from 1280 to" in refused(capsys, "--mtu", "9")
    assert "is not inside the range" in refused(capsys, "--ipalloc-default-subnet", "10.0.0.0/24")
    assert "'6782' is not an address with a port" in refused(capsys, "--metrics-addr", "6782")
    assert "'Weave_Mesh' is not a valid name of a namespace" in refused(capsys, "--namespace", "Weave_Mesh")
    assert "is not a valid name of an image" in refused(capsys, "--image", "a b")


def test_options_become_environment_variables(capsys):
    text = printed(capsys, "--mtu", "1400", "--no-masquerade", "--rotate-key-every", "30d")
    for name, value in (("MTU", "1400"), ("NO_MASQUERADE", "yes"), ("ROTATE_KEY_EVERY", "30d")):
        assert f'- name: WEAVEMESH_{name}\n              value: "{value}"\n' in text


def agent_environment(text):
    agent = next(item for item in yaml.safe_load_all(text) if item["kind"] == "DaemonSet")
    variables = agent["spec"]["template"]["spec"]["containers"][0]["env"]
    return {entry["name"]: entry.get("value", "") for entry in variables}


@pytest.mark.parametrize(("given", "host", "port"), api_server_addresses.VALID)
def test_the_address_of_the_api_server_reaches_the_agent(capsys, given, host, port):
    environment = agent_environment(printed(capsys, "--api-server", given))
    assert (environment["KUBERNETES_SERVICE_HOST"], environment["KUBERNETES_SERVICE_PORT"]) == (host, port)


@pytest.mark.parametrize("given", ["", *api_server_addresses.INVALID])
def test_an_invalid_address_of_the_api_server_is_refused(capsys, given):
    message = refused(capsys, "--api-server", given)
    assert "--api-server" in message
    assert "hunter2" not in message


def test_the_networks_of_the_clouds_are_a_list(capsys):
    text = printed(capsys, "--node-network", "172.21.0.0/16", "--node-network", "172.22.0.0/16")
    assert environment_options(agent_environment(text)).node_network == ("172.21.0.0/16", "172.22.0.0/16")


def test_a_named_cluster_joins_other_hosts(capsys):
    text = printed(capsys, "--cluster-name", "west", "--join", "n1.example.com", "--join", "[2001:db8::1]:7000")
    options = environment_options(agent_environment(text))
    assert options.cluster_name == "west"
    assert options.targets == ("n1.example.com", "[2001:db8::1]:7000")
    assert options.observer


@pytest.mark.parametrize("host", ["", "n1,n2", "n1:0", "0.0.0.0", "https://n1"])
def test_the_hosts_to_join_are_checked(capsys, host):
    assert f"the host {host!r}" in refused(capsys, "--join", host)


def test_the_header_advises_a_new_secret_only_where_one_is_needed(capsys, monkeypatch):
    assert "urandom" in printed(capsys, "--cluster-name", "east")
    joining = printed(capsys, "--join", "n1", "--namespace", "net")
    assert "urandom" not in joining
    assert "base64 -d |\n#     kubectl -n net create secret" in joining
    monkeypatch.setattr("sys.stdin", io.StringIO(ClusterSecret.generate().text()))
    assert "create secret" not in printed(capsys, "--join", "n1", "--encryption-secret", "-")


def test_the_policy_is_for_the_service_account_of_the_agents(capsys):
    objects = list(yaml.safe_load_all(printed(capsys, "--own-node-policy", "--namespace", "net")))
    (policy,) = [one for one in objects if one["kind"] == "ValidatingAdmissionPolicy"]
    (account,) = [one["metadata"] for one in objects if one["kind"] == "ServiceAccount"]
    named = f"'system:serviceaccount:{account['namespace']}:{account['name']}'"
    assert policy["spec"]["matchConditions"][0]["expression"] == f"request.userInfo.username == {named}"


def test_the_secret_is_read_from_a_private_file(tmp_path, capsys):
    path, secret = tmp_path / "secret", ClusterSecret.generate()
    secret.write(path)
    text = printed(capsys, "--encryption-secret", str(path))
    (written,) = [one for one in yaml.safe_load_all(text) if one["kind"] == "Secret"]
    assert written["stringData"]["secret"] == secret.text()
    path.chmod(0o644)
    message = refused(capsys, "--encryption-secret", str(path))
    assert secret.text() not in message


@pytest.mark.parametrize("secret", ["q5Zb0kXr8mJ2vYwT7nLc3hGf9sDa1eUo4iPx6yRt/Bk=", "x" * 300, ""])
def test_a_secret_in_place_of_the_file_is_not_repeated(capsys, secret):
    message = refused(capsys, "--encryption-secret", secret)
    assert "name the file" in message and (not secret or secret[:12] not in message)


def test_the_secret_is_read_from_standard_input(capsys, monkeypatch):
    secret = ClusterSecret.generate().text()
    monkeypatch.setattr("sys.stdin", io.StringIO(secret + "\n"))
    assert secret in printed(capsys, "--encryption-secret", "-")


@pytest.mark.parametrize(("words", "mode"), [(["--encryption-secret", "-"], 0o600), ([], 0o644)])
def test_other_users_cannot_read_a_file_with_the_secret(tmp_path, monkeypatch, words, mode):
    monkeypatch.setattr("sys.stdin", io.StringIO(ClusterSecret.generate().text()))
    path = tmp_path / "weavemesh.yaml"
    path.touch()
    path.chmod(0o644)
    with path.open("w") as output, redirect_stdout(output):
        assert main(["manifest", *words]) == 0
    assert "kind: DaemonSet" in path.read_text()
    assert stat.S_IMODE(path.stat().st_mode) == mode


def test_a_weak_secret_is_refused_unless_forced_and_never_shown(capsys, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO("hunter2"))
    message = refused(capsys, "--encryption-secret", "-")
    assert "weak" in message and "prints a manifest" in " ".join(message.split())
    assert "hunter2" not in message
    monkeypatch.setattr("sys.stdin", io.StringIO("hunter2"))
    text = printed(capsys, "--encryption-secret", "-", "--force-weak-secret")
    assert '- name: WEAVEMESH_FORCE_WEAK_SECRET\n              value: "yes"\n' in text


def test_without_a_secret_there_is_no_secret_object(capsys):
    assert "kind: Secret" not in printed(capsys)


def test_an_empty_secret_is_refused(capsys, monkeypatch):
    monkeypatch.setattr("sys.stdin", io.StringIO(""))
    assert "empty" in refused(capsys, "--encryption-secret", "-")


@pytest.mark.parametrize(("which", "count"), [((), 2), (("--uninstall",), 1)])
def test_all_pods_get_the_pull_secrets(capsys, which, count):
    text = printed(capsys, *which, *(f"--image-pull-secret={name}" for name in ("registry.example", "123", "123")))
    pods = [item["spec"]["template"]["spec"] for item in yaml.safe_load_all(text) if item["kind"] == "DaemonSet"]
    assert [pod["imagePullSecrets"] for pod in pods] == [[{"name": "registry.example"}, {"name": "123"}]] * count


@pytest.mark.parametrize("name", ["", "Registry", "a,b", "kube-system/registry", "a" * 254])
def test_the_name_of_a_pull_secret_is_checked(capsys, name):
    assert "is not a valid name of a Secret" in refused(capsys, "--image-pull-secret", name)


def host_paths(text):
    agent = next(one for one in yaml.safe_load_all(text) if one["kind"] == "DaemonSet")
    volumes = agent["spec"]["template"]["spec"]["volumes"]
    return {volume["name"]: volume["hostPath"]["path"] for volume in volumes if "hostPath" in volume}


@pytest.mark.parametrize("which", [(), ("--uninstall", "--namespace=net", "--mtu=1400", "--join=n1")])
@pytest.mark.parametrize("path", ["/usr/lib/cni", '/a "b": #c\\1/ü😀'])
def test_only_the_cni_directories_of_the_node_change(capsys, which, path):
    before = host_paths(printed(capsys, *which))
    after = host_paths(printed(capsys, *which, "--cni-bin-dir", path, "--cni-conf-dir", f"{path}/net.d"))
    assert after == before | {"cni-bin": path, "cni-conf": f"{path}/net.d"}


@pytest.mark.parametrize("path", ["", "cni/bin", "/opt/../cni", "/opt/cni\n", "~/cni"])
def test_a_cni_directory_must_be_an_absolute_path(capsys, path):
    assert "--cni-bin-dir" in refused(capsys, "--cni-bin-dir", path)


def test_the_manifest_for_uninstalling_has_the_namespace_and_the_image(capsys):
    (job,) = yaml.safe_load_all(printed(capsys, "--uninstall", "--namespace=net", "--image=example.org/wm:1"))
    assert (job["metadata"]["name"], job["metadata"]["namespace"]) == ("weavemesh-uninstall", "net")
    assert job["spec"]["template"]["spec"]["containers"][0]["image"] == "example.org/wm:1"
