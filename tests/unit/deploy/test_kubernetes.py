"""The Kubernetes manifests: generated from one source, minimal permissions, and only fields that Kubernetes knows."""

import importlib.util
import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.kubernetes.programs import VERSION
from tests.toolkit.conda import conda_program
from tests.toolkit.waiting import DEADLINE_S
from weavemesh.operations.remote.kubectl import AGENTS, NAMESPACE, ROLE

KUBERNETES = Path(__file__).resolve().parents[3] / "deploy" / "kubernetes"
PLAIN = KUBERNETES / "weavemesh.yaml"
TALOS = KUBERNETES / "weavemesh-talos.yaml"
UNINSTALL = KUBERNETES / "uninstall.yaml"
POLICY = KUBERNETES / "own-node.yaml"


def objects(path):
    return list(yaml.safe_load_all(path.read_text()))


def pods():
    """The name and the pod specification of each DaemonSet."""
    for path in (PLAIN, UNINSTALL):
        for one in objects(path):
            if one["kind"] == "DaemonSet":
                yield one["metadata"]["name"], one["spec"]["template"]["spec"]


def containers():
    for name, pod in pods():
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            yield f"{name}/{container['name']}", container


PODS, CONTAINERS = dict(pods()), dict(containers())


def builder():
    specification = importlib.util.spec_from_file_location("build", KUBERNETES / "build.py")
    assert specification is not None
    assert specification.loader is not None
    module = importlib.util.module_from_spec(specification)
    specification.loader.exec_module(module)
    return module


def test_the_generated_files_are_up_to_date():
    for path, content in builder().generated().items():
        assert path.read_text() == content, f"{path.name}: run deploy/kubernetes/build.py"


def test_the_schema_of_the_chart_has_the_present_values_and_options():
    generator = runpy.run_path(str(KUBERNETES / "values_schema.py"))
    for path, text in generator["generated"]().items():
        assert path.read_text() == text, "run deploy/kubernetes/values_schema.py"


def test_the_plugin_finds_the_agents_and_no_other_pods():
    """The chart has the same labels: it is generated from the same files."""
    wanted = {tuple(label.split("=")) for label in AGENTS.split(",")}
    selected = [
        (path, one["metadata"]["namespace"], [container["name"] for container in template["spec"]["containers"]])
        for path in (PLAIN, TALOS, UNINSTALL)
        for one in objects(path)
        if one["kind"] == "DaemonSet" and wanted <= (template := one["spec"]["template"])["metadata"]["labels"].items()
    ]
    assert selected == [(PLAIN, NAMESPACE, ["agent"]), (TALOS, NAMESPACE, ["agent"])]


def test_the_role_of_the_plugin_is_bound_to_nobody_and_has_only_pods_and_the_list_of_nodes():
    role, for_nodes = objects(KUBERNETES / "plugin-role.yaml")
    assert (role["kind"], role["metadata"]["namespace"], role["metadata"]["name"]) == ("Role", NAMESPACE, ROLE)
    assert [rule["resources"] for rule in role["rules"]] == [["pods"], ["pods/exec"]]
    assert for_nodes["rules"] == [{"apiGroups": [""], "resources": ["nodes"], "verbs": ["list"]}]


def test_every_file_of_the_base_is_used():
    parts = builder().PARTS
    for folder in set(parts.values()):
        resources = yaml.safe_load((KUBERNETES / "base" / folder / "kustomization.yaml").read_text())["resources"]
        assert resources == [f"{part}.yaml" for part, home in parts.items() if home == folder]
    templates = KUBERNETES / "chart" / "weavemesh" / "templates"
    assert sorted(path.stem for path in templates.glob("*.yaml")) == sorted([*parts, "monitoring", "own-node"])


def kustomized(name):
    words = [
        conda_program("kubectl", package="kubernetes-client", version=VERSION),
        "kustomize",
        str(KUBERNETES / name),
    ]
    done = subprocess.run(words, capture_output=True, text=True, check=True, timeout=DEADLINE_S)
    return in_order(yaml.safe_load_all(done.stdout))


def in_order(found):
    return sorted(found, key=lambda one: (one["kind"], one["metadata"]["name"]))


@pytest.mark.slow
def test_the_kustomize_base_is_the_plain_manifest():
    assert kustomized("base") == in_order(objects(PLAIN))


@pytest.mark.slow
def test_the_overlay_for_kernel_wireguard_changes_only_the_data_path():
    found = kustomized("overlays/kernel-wireguard-only")
    agents_env = CONTAINERS["weavemesh/agent"]["env"]
    assert [one["metadata"]["name"] for one in found if one["kind"] == "DaemonSet"] == ["weavemesh"]
    for one in found:
        if one["kind"] == "DaemonSet":
            env = one["spec"]["template"]["spec"]["containers"][0]["env"]
            (datapath,) = [entry for entry in env if entry["name"] == "WEAVEMESH_DATAPATH"]
            assert datapath["value"] == "kernel"
            datapath["value"] = "held"
            env.sort(key=lambda entry: [variable["name"] for variable in agents_env].index(entry["name"]))
    assert [one for one in in_order(objects(PLAIN)) if one["metadata"]["name"] != "weavemesh-wireguard"] == found


@pytest.mark.slow
def test_the_overlay_for_talos_is_its_plain_manifest():
    found, plain = kustomized("overlays/talos"), in_order(objects(TALOS))
    for one in (*found, *plain):
        if one["kind"] == "DaemonSet":
            one["spec"]["template"]["spec"]["containers"][0]["env"].sort(key=lambda entry: entry["name"])
    assert found == plain


def test_all_folders_of_the_host_are_writable_on_talos():
    """Its root is read-only. The runtime creates each missing folder, and fails anywhere else."""
    writable = ("/var/", "/run/", "/opt/", "/etc/cni/", "/dev/", "/proc/sys/")
    sets = [one for path in (TALOS, UNINSTALL) for one in objects(path) if one["kind"] == "DaemonSet"]
    volumes = [volume for one in sets for volume in one["spec"]["template"]["spec"]["volumes"]]
    paths = {volume["hostPath"]["path"] for volume in volumes if "hostPath" in volume}
    assert "/opt/cni/bin" in paths
    assert [path for path in paths if not path.startswith(writable)] == ["/etc"], "which every node has"


def test_only_init_containers_mount_the_nodes_etc():
    mounts = {name: [mount["name"] for mount in one["volumeMounts"]] for name, one in CONTAINERS.items()}
    assert {name for name in mounts if "etc" in mounts[name]} == {
        "weavemesh/boot-guard",
        "weavemesh-uninstall/uninstall",
    }


def test_the_boot_guards_container_succeeds_even_if_its_command_fails():
    """The image may be an older one, as after `helm upgrade --reuse-values`."""
    _python, *arguments = CONTAINERS["weavemesh/boot-guard"]["command"]
    subprocess.run([sys.executable, *arguments, "false"], check=True)


@pytest.mark.slow
def test_an_overlay_can_add_and_replace_options():
    (agent,) = [
        one
        for one in kustomized("overlays/own-range")
        if one["kind"] == "DaemonSet" and one["metadata"]["name"] == "weavemesh"
    ]
    env = {entry["name"]: entry.get("value") for entry in agent["spec"]["template"]["spec"]["containers"][0]["env"]}
    assert env["WEAVEMESH_IPALLOC_RANGE"] == "10.64.0.0/12"
    assert env["WEAVEMESH_METRICS_ADDR"] == "127.0.0.1:6782"
    assert env["WEAVEMESH_PROC_SYS"] == "/host/proc/sys"


@pytest.mark.parametrize("name", CONTAINERS)
def test_every_container_has_minimal_permissions(name):
    rights = CONTAINERS[name]["securityContext"]
    assert rights["privileged"] is False
    assert rights["allowPrivilegeEscalation"] is False
    assert rights["readOnlyRootFilesystem"] is True
    assert rights["capabilities"]["drop"] == ["ALL"]
    more = {
        "weavemesh-wireguard/wireguard": ["NET_BIND_SERVICE"],
        "weavemesh/agent": ["NET_RAW", "NET_BIND_SERVICE", "SYS_ADMIN", "SETGID", "DAC_OVERRIDE"],
        "weavemesh-uninstall/uninstall": ["NET_RAW", "DAC_OVERRIDE"],
        "weavemesh-uninstall/done": ["NET_RAW", "DAC_OVERRIDE"],
    }
    needed = ["DAC_OVERRIDE"] if name == "weavemesh/boot-guard" else ["NET_ADMIN", *more.get(name, [])]
    assert rights["capabilities"]["add"] == needed


@pytest.mark.parametrize("name", CONTAINERS)
def test_a_failure_can_be_read_without_the_log(name):
    assert CONTAINERS[name]["terminationMessagePolicy"] == "FallbackToLogsOnError"


@pytest.mark.parametrize("name", PODS)
def test_every_pod_runs_on_all_nodes_with_high_priority(name):
    pod = PODS[name]
    assert pod["tolerations"] == [{"operator": "Exists"}]
    assert pod["priorityClassName"] == "system-node-critical"
    assert pod["hostNetwork"] is True
    assert not {"hostPID", "hostIPC"} & set(pod)


@pytest.mark.parametrize("name", PODS)
def test_mounts_and_volumes_match(name):
    pod = PODS[name]
    mounted = {
        mount["name"]
        for container in (*pod.get("initContainers", ()), *pod["containers"])
        for mount in container["volumeMounts"]
    }
    assert mounted == {volume["name"] for volume in pod["volumes"]}


def test_every_capability_and_every_mount_has_a_comment():
    for part in ("agent", "wireguard"):
        text = (KUBERNETES / "base" / part / f"{part}.yaml").read_text()
        found = re.findall(r"(.*)\n +- (name: .+\n +mountPath: .+|[A-Z_]+)\n", text)
        assert len(found) > 2
        for before, right in found:
            assert before.strip().startswith("#"), f"{part}: {right}"


def test_all_probes_ask_the_agent_over_http_on_loopback():
    env = {entry["name"]: entry.get("value") for entry in CONTAINERS["weavemesh/agent"]["env"]}
    probes = [value for container in CONTAINERS.values() for key, value in container.items() if key.endswith("Probe")]
    addresses = {"{host}:{port}".format(**probe["httpGet"]) for probe in probes}
    assert addresses == {env["WEAVEMESH_HEALTH_ADDR"]} == {"127.0.0.1:6788"}


def test_the_secret_is_required_and_private():
    (secret,) = [volume["secret"] for volume in PODS["weavemesh"]["volumes"] if "secret" in volume]
    assert secret["secretName"] == "weavemesh"
    assert secret["defaultMode"] == 0o400
    assert "optional" not in secret


def test_agents_are_updated_one_by_one_and_wireguard_pods_only_on_delete():
    strategies = {one["metadata"]["name"]: one["spec"]["updateStrategy"] for one in objects(PLAIN) if "spec" in one}
    assert strategies == {
        "weavemesh": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": 1}},
        "weavemesh-wireguard": {"type": "OnDelete"},
    }


def test_the_namespace_allows_privileged_pods():
    (namespace,) = [one for one in objects(PLAIN) if one["kind"] == "Namespace"]
    levels = {name: value for name, value in namespace["metadata"]["labels"].items() if "pod-security" in name}
    assert levels == {f"pod-security.kubernetes.io/{mode}": "privileged" for mode in ("enforce", "audit", "warn")}


def test_every_selector_matches_only_its_own_pods():
    sets = [one for path in (PLAIN, UNINSTALL) for one in objects(path) if one["kind"] == "DaemonSet"]
    selectors = [one["spec"]["selector"]["matchLabels"] for one in sets]
    assert len({tuple(selector.items()) for selector in selectors}) == len(sets)
    for one, selector in zip(sets, selectors, strict=True):
        assert one["spec"]["template"]["metadata"]["labels"] == selector


@pytest.mark.parametrize("path", [PLAIN, UNINSTALL, POLICY], ids=lambda path: path.name)
def test_the_newest_release_knows_every_field(path):
    """This uses the models of the official client. The tests on Kubernetes apply the manifests to version 1.20."""
    for one in objects(path):
        assert known(one) == one


def test_an_unknown_field_is_detected():
    one = objects(PLAIN)[0]
    one["metadata"]["lables"] = {}
    assert known(one) != one


def known(one):
    """The object with only those fields that the official client knows."""
    from kubernetes import client  # noqa: PLC0415

    model = getattr(client, f"V1{one['kind']}")
    serializer = client.ApiClient()
    return serializer.sanitize_for_serialization(model.from_dict(one))
