"""The wheel of the plugin for kubectl works alone in a new environment, without what only Linux has."""

import json
import os
import re
import subprocess
import sys
import venv
import zipfile
from importlib.metadata import distribution
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import msgspec
import pytest

from scripts import plugin_wheel
from scripts.json_reference import HostAnswer, HostError
from tests.unit.weavemesh.local_api import while_serving
from tests.unit.weavemesh.program import PROJECT
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.base.problem import all_codes
from weavemesh.cli.commands import PLUGIN_COMMANDS

AS_ON_MACOS = """
import os, select, signal, socket, sys, types

for module, names in {
    os: "pidfd_open memfd_create eventfd pipe2 setns unshare sched_getaffinity getrandom O_PATH O_TMPFILE",
    select: "epoll poll",
    signal: "sigtimedwait sigwaitinfo pidfd_send_signal",
    socket: "AF_NETLINK AF_PACKET SO_PEERCRED SO_MARK SOCK_CLOEXEC SOCK_NONBLOCK TCP_KEEPIDLE TCP_USER_TIMEOUT",
}.items():
    for name in names.split():
        vars(module).pop(name, None)
sys.modules.pop("selectors", None)  # if socket has imported it, it has chosen epoll
sys.platform = "darwin"
sys.modules["_scproxy"] = types.SimpleNamespace(_get_proxy_settings=dict, _get_proxies=dict)  # urllib needs it there

def refuse_proc(event, arguments):
    if event in ("open", "os.listdir", "os.scandir") and str(arguments[0]).startswith(("/proc", "/sys")):
        raise FileNotFoundError(arguments[0])

sys.addaudithook(refuse_proc)
"""
PODS = {"items": [{"metadata": {"name": "agent-1"}, "spec": {"nodeName": "n1"}}]}
KUBECTL = f"""#!/bin/sh
case "$*" in *" get pods "*) exec echo '{json.dumps(PODS)}' ;; esac
while [ "$1" != weavemesh ]; do shift; done
shift
cd '{PROJECT}' && exec '{sys.executable}' -m weavemesh "$@"
"""
LINES = {
    "status": "n1",
    "why n1 n2": "n2",
    "check n2": "packets",
    "netcheck": "",
    "report": '"host":"n1"',
    "version": "weavemesh",
    "help no-tunnel": "What to do",
    "ps": "10.32.",
    "dns list --json": '"answer":[]',
    "route list --json": '"answer":[]',
    "device add phone --on n1": "PrivateKey = ",
    "ipam lookup 10.32.0.2 --on n1": "10.32.0.2",
    "flows --json": '"answer":[',
    "capture 10.32.0.2": "packets",
    "mirror --json": '"answer":[]',
    "policy apply policy.yaml --on n1": "created",
    "rotate-key --on all": "the key is another one",
    "rmpeer n3 --on n1": "n3",
    "invite --on n1": "weavemesh up --invitation wmi1-sample",
    "reset --on all": "new host",
}
"""A command line, and a part of its output."""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    folder = tmp_path_factory.mktemp("wheel")
    plugin_wheel.build(folder)
    (path,) = folder.glob("kubectl_weavemesh-*-py3-none-any.whl")
    return path


@pytest.fixture(scope="module")
def programs(wheel, tmp_path_factory):
    """The folder `bin` of an environment with the wheel, the libraries that it names, and a stand-in for kubectl."""
    home = tmp_path_factory.mktemp("environment")
    venv.create(home, symlinks=True)
    pip = [sys.executable, "-m", "pip", "--python", home / "bin/python", "--isolated", "--quiet"]
    subprocess.run([*pip, "install", "--no-index", "--no-deps", "--no-compile", wheel], check=True)
    (packages,) = home.glob("lib/*/site-packages")
    # cryptography needs cffi.
    for name in (*requirements(wheel), "cffi"):
        for top in {file.parts[0] for file in distribution(name).files} - {".."}:
            (packages / top).symlink_to(distribution(name).locate_file(top))
    (packages / "as_on_macos.py").write_text(AS_ON_MACOS)
    (packages / "as_on_macos.pth").write_text("import as_on_macos")
    for name, script in (("kubectl", KUBECTL), ("tcpdump", "#!/bin/sh\necho packets\n")):
        (home / "bin" / name).write_text(script)
        (home / "bin" / name).chmod(0o755)
    return home / "bin"


def requirements(wheel):
    (metadata,) = (path for folder in zipfile.Path(wheel).iterdir() if (path := folder / "METADATA").exists())
    return re.findall(r"^Requires-Dist: ([\w-]+)", metadata.read_text(), re.MULTILINE)


def settings(programs, folder):
    environment = {"PATH": f"{programs}:{os.defpath}", "WEAVEMESH_RUN_DIR": str(folder)}
    return {"env": environment, "cwd": folder, "text": True, "stdin": subprocess.DEVNULL}


def output(programs, folder, *words):
    done = subprocess.run(words, capture_output=True, check=False, **settings(programs, folder))
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stdout + done.stderr
    return done.stdout


@pytest.mark.slow
def test_it_has_nothing_of_the_agent(wheel):
    with zipfile.ZipFile(wheel) as archive:
        names = [name.removeprefix("kubectl_weavemesh/") for name in archive.namelist() if ".dist-info/" not in name]
    assert sorted(requirements(wheel)) == ["click", "cryptography", "h11", "msgspec", "pyyaml", "segno"]
    assert [name for name in names if re.search(r"gossip|/(agent|kube|cni|tunnel|share)/|/service.py", name)] == []
    linux = {Path(name).stem for name in names if "/linux/" in name}
    assert linux <= {"__init__", "codes", "interface_names"}


@pytest.mark.parametrize("line", ["import pyroute2", "import weavemesh.linux.sysctl", "def f():\n import gossip"])
def test_an_import_that_it_cannot_have_ends_the_build(tmp_path, monkeypatch, line):
    (tmp_path / "weavemesh/cli").mkdir(parents=True)
    (tmp_path / "weavemesh/cli/status.py").write_text(line)
    monkeypatch.setattr(plugin_wheel, "PROJECT", tmp_path)
    with pytest.raises(SystemExit, match="status imports"):
        plugin_wheel.modules()


@pytest.mark.slow
def test_each_module_can_be_imported(programs, tmp_path):
    program = """if True:
        import importlib, kubectl_weavemesh, pkgutil, select, weavemesh
        assert not hasattr(select, "poll")
        for module in pkgutil.walk_packages(weavemesh.__path__, "weavemesh."):
            print(importlib.import_module(module.name).__name__)
    """
    assert "weavemesh.operations.ui.server" in output(programs, tmp_path, "python", "-c", program).split()


def test_all_commands_are_tried():
    assert {line.split()[0] for line in LINES} | {"ui"} == set(PLUGIN_COMMANDS)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("line", LINES)
def test_command_runs(programs, tmp_path, line):
    (tmp_path / "policy.yaml").write_text("policies: {closed: {for: any, in: none}}")
    words = ("kubectl-weavemesh", *line.split())
    assert LINES[line] in while_serving(tmp_path, SampleAgent(), lambda: output(programs, tmp_path, *words))


@pytest.mark.slow
def test_ui_serves_its_page(programs, tmp_path):
    def page():
        words = ("kubectl-weavemesh", "ui")
        with subprocess.Popen(words, stdout=subprocess.PIPE, **settings(programs, tmp_path)) as process:
            try:
                address = re.search(r"http://\S+", process.stdout.readline())[0]
                with build_opener(ProxyHandler({})).open(address) as answer:
                    return answer.read()
            finally:
                process.terminate()

    assert b"<title>" in while_serving(tmp_path, SampleAgent(), page)


@pytest.mark.slow
def test_the_lines_for_hosts_are_as_in_the_reference(programs, tmp_path):
    def line():
        words = ("kubectl-weavemesh", "dns", "list", "--json")
        return json.loads(subprocess.run(words, capture_output=True, **settings(programs, tmp_path)).stdout)

    for printed, documented in ((line(), HostError), (while_serving(tmp_path, SampleAgent(), line), HostAnswer)):
        assert msgspec.json.decode(msgspec.json.encode(msgspec.convert(printed, documented))) == printed


@pytest.mark.slow
def test_help_knows_all_codes(programs, tmp_path):
    explained = json.loads(output(programs, tmp_path, "kubectl-weavemesh", "help", "problems", "--json"))
    assert list(explained) == [code.name for code in all_codes()]


@pytest.mark.slow
def test_kubectl_gets_completions(programs, tmp_path):
    def offered(*words):
        lines = output(programs, tmp_path, "kubectl_complete-weavemesh", *words).splitlines()
        return [line.partition("\t")[0] for line in lines]

    assert offered("-n", "other", "st") == ["status", ":4"]
    assert offered("status", "--kube") == ["--kubeconfig", ":4"]
    assert offered("status", "--kubeconfig", "") == [":0"]
