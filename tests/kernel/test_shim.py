"""The real CNI executable gives the specified errors without an agent, and never hangs, whatever the agent does."""

import json
import os
import shutil
import signal
import socket
import stat
import subprocess
import threading
from contextlib import contextmanager

import pytest

from tests.toolkit.agent import DEFERRED_DELETES, file_of, kill_agent, pod_leftovers
from tests.toolkit.lab import BIN, CNI_CONFIG, CNI_PLUGIN, Pod, interrupt, wait_until
from weavemesh.containers.cni.frame import ANSWER_HEADER, ENVIRONMENT_BYTES_MAX, STDIN_BYTES_MAX
from weavemesh.containers.cni.result import VERSIONS

pytestmark = pytest.mark.root

KIB = 1024
SOCKET = "/run/weavemesh/cni.sock"


@pytest.fixture
def pod(machine):
    """A pod on a host without an agent."""
    file_of(machine, "/run/weavemesh").mkdir()
    return machine.add_netns("pod")


def code(answer):
    """The code of the error."""
    assert answer.returncode == 1
    return int(json.loads(answer.stdout)["code"])


@contextmanager
def bad_agent(machine, behave):
    """Listen in place of the agent, and handle one call with `behave`."""

    def serve():
        connection, _ = listener.accept()
        with connection:
            behave(connection)

    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(file_of(machine, SOCKET)))
        listener.listen()
        thread = threading.Thread(target=serve)
        thread.start()
        yield
        thread.join()


@contextmanager
def waiting_add(pod):
    """An ADD that waits, because its agent has found no mesh yet and so has no address."""
    pod.machine.weavemesh("up", "--observer", "--wait", "0")
    wait_until(file_of(pod.machine, SOCKET).exists, what="the agent's socket")
    command = pod.machine.command(str(CNI_PLUGIN))
    environment = {**os.environ, **pod.cni_variables("ADD")}
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=environment) as process:
        assert process.stdin is not None
        process.stdin.write(json.dumps(CNI_CONFIG))
        process.stdin.close()
        wait_until(lambda: pod.machine.status()["ipam"]["pending"], what="the ADD to wait for an address")
        yield process


def test_the_executable_is_static_and_small():
    shown = subprocess.run(["ldd", CNI_PLUGIN], capture_output=True, text=True, check=False)
    assert "not a dynamic executable" in shown.stderr
    if shutil.which("musl-gcc") is None:
        pytest.skip("musl-gcc is missing: the size is that of the fallback")
    assert CNI_PLUGIN.stat().st_size <= 64 * KIB


def test_without_a_command_it_prints_its_versions():
    answer = subprocess.run([CNI_PLUGIN], env={}, capture_output=True, text=True, check=True)
    assert answer.stdout == ""
    assert all(version in answer.stderr for version in VERSIONS)


def test_version_needs_no_agent():
    variables = {"CNI_COMMAND": "VERSION", "CNI_NETNS": "dummy", "CNI_CONTAINERID": ""}
    answer = subprocess.run([CNI_PLUGIN], env=variables, capture_output=True, text=True, check=True)
    assert json.loads(answer.stdout) == {"cniVersion": "1.1.0", "supportedVersions": list(VERSIONS)}


def test_invalid_variables_are_error_4_with_their_names(pod):
    wrong = [
        ("add", {}, ["CNI_COMMAND"]),
        ("", {}, ["CNI_COMMAND"]),
        ("ADD", {"CNI_CONTAINERID": ""}, ["CNI_CONTAINERID"]),
        ("ADD", {"CNI_CONTAINERID": "../etc"}, ["CNI_CONTAINERID"]),
        ("ADD", {"CNI_CONTAINERID": "-a"}, ["CNI_CONTAINERID"]),
        ("ADD", {"CNI_NETNS": ""}, ["CNI_NETNS"]),
        ("ADD", {"CNI_NETNS": "/run/netns/never-was"}, ["CNI_NETNS"]),
        ("CHECK", {"CNI_IFNAME": "a/b", "CNI_NETNS": ""}, ["CNI_IFNAME", "CNI_NETNS"]),
        ("DEL", {"CNI_IFNAME": "sixteen-letters-"}, ["CNI_IFNAME"]),
        ("DEL", {"CNI_IFNAME": ".."}, ["CNI_IFNAME"]),
        ("DEL", {"CNI_CONTAINERID": ""}, ["CNI_CONTAINERID"]),
    ]
    for command, changes, names in wrong:
        answer = pod.cni(command, check=False, **changes)
        assert code(answer) == 4, (command, changes)
        message = json.loads(answer.stdout)["msg"]
        assert [name for name in message.split() if name.startswith("CNI_")][: len(names)] == names
    assert not file_of(pod.machine, DEFERRED_DELETES).exists()


def test_without_an_agent_each_command_has_the_specified_error(pod):
    old = {"cniVersion": "0.4.0"}
    answers = {verb: pod.cni(verb, config=old, check=False) for verb in ("ADD", "CHECK", "GC", "STATUS")}
    assert {verb: code(answer) for verb, answer in answers.items()} == {"ADD": 11, "CHECK": 11, "GC": 11, "STATUS": 50}
    pod.cni("DEL", config=old)
    error = json.loads(answers["ADD"].stdout)
    assert error["cniVersion"] == "0.4.0"
    assert SOCKET in error["msg"]
    assert "agent runs" in error["details"]
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(file_of(pod.machine, SOCKET)))
    assert code(pod.cni("ADD", check=False)) == 11, "a dead agent's socket is no agent"


def test_a_del_without_an_agent_is_done_when_an_agent_starts(host_with_agent):
    host, tombstones = host_with_agent, file_of(host_with_agent, DEFERRED_DELETES)
    assert stat.S_IMODE(file_of(host, SOCKET).stat().st_mode) == 0o600
    pods = [host.add_pod(name) for name in ("one", "two", "three")]
    kill_agent(host)
    for pod in pods:
        assert pod.cni("DEL", config={"prevResult": pod.result}).stdout == ""
        for _ in range(2):  # as containerd does
            assert pod.cni("DEL", CNI_NETNS="", config="").stdout == ""
    left = sorted(tombstones.iterdir())
    assert len(left) == 6, "the same DEL twice is one file"
    assert {stat.S_IMODE(path.stat().st_mode) for path in left} == {0o600}
    assert stat.S_IMODE(tombstones.stat().st_mode) == 0o700
    host.weavemesh("up")
    wait_until(lambda: not pod_leftovers(host), what="the DELs to be done")


def test_a_deferred_del_is_done_before_the_next_add(host_with_agent):
    pod = host_with_agent.add_pod("pod")
    pod.cni("DEL", WEAVEMESH_CNI_SOCKET="/nowhere")
    assert pod.ident in pod_leftovers(host_with_agent)
    assert pod.add()["ips"]
    assert not list(file_of(host_with_agent, DEFERRED_DELETES).iterdir())
    pod.cni("DEL")


def test_size_and_number_of_deferred_dels_are_limited(pod):
    tombstones = file_of(pod.machine, DEFERRED_DELETES)
    tombstones.mkdir(parents=True)
    assert code(pod.cni("DEL", config={"padding": "x" * 200 * KIB}, check=False)) == 11
    assert list(tombstones.iterdir()) == []
    for number in range(4096):
        (tombstones / str(number)).touch()
    full = pod.cni("DEL", check=False)
    assert code(full) == 11
    assert "too many" in full.stdout


def test_too_large_input_is_refused(pod):
    assert code(pod.cni("ADD", config="x" * (STDIN_BYTES_MAX + 1), check=False)) == 6
    assert code(pod.cni("ADD", CNI_ARGS="x" * ENVIRONMENT_BYTES_MAX, check=False)) == 4


def test_only_cni_variables_are_passed_to_the_agent(pod):
    received = []

    def behave(connection):
        received.append(connection.recv(65536))
        connection.sendall(ANSWER_HEADER.pack(b"WMA1", 3, 5) + b"hello")

    with bad_agent(pod.machine, behave):
        answer = pod.cni("ADD", SECRET="hunter2", CNI_ARGS="A=1", check=False)
    assert (answer.returncode, answer.stdout) == (3, "hello")
    assert b"hunter2" not in received[0]
    assert b"PATH=/usr" not in received[0]
    assert b"CNI_ARGS=A=1\0" in received[0]


@pytest.mark.parametrize("sent", [b"", b"HTTP/1.1 400 Bad Request\r\n", ANSWER_HEADER.pack(b"WMA1", 0, 9) + b"cut"])
def test_an_invalid_answer_counts_as_no_agent(pod, sent):
    def behave(connection):
        connection.recv(65536)
        connection.sendall(sent)

    with bad_agent(pod.machine, behave):
        assert code(pod.cni("ADD", check=False)) == 11


def test_the_wait_for_an_agent_that_hangs_has_a_deadline(host_with_agent):
    agent = str(host_with_agent.status()["agent"]["pid"])
    host_with_agent.run("kill", "-STOP", agent)
    try:
        assert code(Pod(host_with_agent, "none").cni("STATUS", check=False)) == 50
    finally:
        host_with_agent.run("kill", "-CONT", agent)


@pytest.mark.long
def test_the_agent_undoes_an_add_if_the_executable_was_killed(pair):
    one, other = pair
    other.weavemesh("up")
    pod = one.add_netns("pod")
    with waiting_add(pod) as add:
        interrupt(add, stop=signal.SIGKILL)
    wait_until(lambda: not one.status()["ipam"]["pending"], what="the ADD to be undone")
    one.weavemesh("up", "192.0.2.2")
    assert pod_leftovers(one) == []
    assert pod.add()["ips"]


def test_if_the_agent_ends_during_an_add_the_error_is_try_again(pair):
    pod = pair[0].add_netns("pod")
    with waiting_add(pod) as add:
        kill_agent(pod.machine)
        assert add.stdout is not None
        assert json.loads(add.stdout.read())["code"] == 11


def test_as_loopback_it_brings_up_lo_without_an_agent(pod, tmp_path):
    def loopback(verb):
        config = '{"cniVersion": "0.3.1", "name": "cni-loopback", "type": "loopback"}'
        variables = pod.cni_variables(verb, CNI_IFNAME="lo")
        return pod.machine.run(str(tmp_path / "loopback"), stdin=config, env=variables, check=False)

    shutil.copy(CNI_PLUGIN, tmp_path / "loopback")
    assert code(loopback("CHECK")) == 5
    assert json.loads(loopback("ADD").stdout) == {"cniVersion": "0.3.1"}
    assert pod.answers("127.0.0.1")
    assert [loopback(verb).returncode for verb in ("CHECK", "DEL")] == [0, 0]
    assert not file_of(pod.machine, DEFERRED_DELETES).exists()


def test_a_cni_directory_of_another_user_needs_a_capability_and_the_error_says_so(machine, tmp_path):
    os.chown(tmp_path, 999, 999)
    tmp_path.chmod(0o755)
    install = (str(BIN / "weavemesh"), "cni", "install", f"--bin-dir={tmp_path}", f"--conf-dir={tmp_path}")
    refusal = machine.run("setpriv", "--bounding-set=-all", *install, check=False)
    assert refusal.returncode == 1 and "belongs to user 999" in refusal.stderr
    shutil.copy(CNI_PLUGIN, tmp_path / "weavemesh")
    os.chown(tmp_path / "weavemesh", 999, 999)
    (tmp_path / "weavemesh").chmod(0o644)
    machine.run("setpriv", "--bounding-set=-all,+dac_override", *install)
    assert os.access(tmp_path / "weavemesh", os.X_OK)


def test_netavark_gets_its_network_back_unless_podman_is_rootless(machine):
    network = json.dumps({"name": "weavemesh", "driver": "weavemesh"})
    assert json.loads(machine.run(str(CNI_PLUGIN), "info").stdout)["api_version"] == "1.0.0"
    assert machine.run(str(CNI_PLUGIN), "create", stdin=network).stdout == network
    for words in (["create"], ["setup", "/run/netns/pod"]):
        rootless = {"_CONTAINERS_ROOTLESS_UID": "1000"}
        refused = machine.run(str(CNI_PLUGIN), *words, stdin=network, env=rootless, check=False)
        assert refused.returncode == 1 and "run podman as root" in json.loads(refused.stdout)["error"]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_podman_waits_only_once_for_an_agent(machine):
    """A call that waits for an agent succeeds once that agent runs, so the test need not measure time."""
    machine.add_netns("pod")
    given = {"container_id": "ab" * 32, "container_name": "web", "network": {"name": "weavemesh"}}
    machine.write_file("/run/call", json.dumps(given | {"network_options": {"interface_name": "eth0"}}))
    setup, teardown = (("sh", "-c", f"{CNI_PLUGIN} {word} /run/netns/pod </run/call") for word in ("setup", "teardown"))
    marker = file_of(machine, f"{SOCKET}.unanswered")
    assert "cannot connect" in machine.run(*setup, check=False).stdout and marker.exists()
    assert "cannot connect" in machine.run("timeout", "15", *setup, check=False).stdout

    machine.weavemesh("up", "--init")
    kill_agent(machine)
    machine.run(*teardown)
    waiting = machine.start(*setup)
    machine.weavemesh("up")
    assert waiting.wait(120) == 0

    pid = str(machine.status()["agent"]["pid"])
    machine.run("kill", "-STOP", pid)
    machine.run(*teardown)
    assert "still does not answer" in machine.run(*setup, check=False).stdout
    machine.run("kill", "-CONT", pid)
    wait_until(lambda: not machine.run(*setup, check=False).returncode, what="a call that succeeds")


def test_the_engine_that_called_is_asked_for_the_labels(machine):
    """A copy of the shell stands for the engine. It runs the files `run` and `container` as its subcommands."""
    machine.weavemesh("up", "--init")
    pod = machine.add_netns("pod")
    description = [{"Id": "wm-pod", "Config": {"Labels": {"app": "web"}}}]
    machine.write_file("/run/engine/run", f"{CNI_PLUGIN}; true")
    machine.write_file("/run/engine/container", f"[ \"$*\" = 'inspect wm-pod' ] && echo '{json.dumps(description)}'")
    machine.run("cp", "/bin/sh", "/run/engine/nerdctl")
    variables = pod.cni_variables("ADD", CNI_ARGS="")
    machine.run("sh", "-c", "cd /run/engine; ./nerdctl run", stdin=json.dumps(CNI_CONFIG), env=variables)
    wait_until(lambda: "app=web" in machine.weavemesh("ps", "--all").stdout, what="the labels")
