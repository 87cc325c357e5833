"""`weavemesh expel`, with real ssh and real agents."""

from contextlib import ExitStack

import pytest

from tests.toolkit.agent import SECRET_FILE, addresses_of, file_of, share_secret, undisturbed, wait_until_well
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.login import HOME, install, ssh_server
from tests.toolkit.mesh_file import invite

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

SSH = "ssh -oConnectTimeout=60"


@pytest.fixture
def mesh(lab):
    """Makes a mesh of these hosts. The first one can log in to all others."""
    with ExitStack() as servers:

        def make(*names):
            first, *others = machines = lab.lan(*names)
            install({machine: f"192.0.2.{number}" for number, machine in enumerate(machines, start=1)})
            first.environment["WEAVEMESH_SSH"] = SSH
            share_secret(*machines)
            first.weavemesh("up")
            for machine in others:
                machine.weavemesh("up", first.name)
                servers.enter_context(ssh_server(machine, client=first))
            wait_until_well(*machines)
            return machines

        yield make


def expel(machine, *arguments, answer=""):
    return machine.run(str(BIN / "weavemesh"), "expel", *arguments, stdin=answer, check=False, timeout_s=300)


def secrets(machine):
    return {path.name: path.read_text() for path in file_of(machine, SECRET_FILE).parent.glob("secret*")}


def assert_is_expelled(bad, old, *staying):
    new = secrets(staying[0])
    assert list(new) == ["secret"] and new != old
    assert all(secrets(machine) == new for machine in staying)
    assert secrets(bad) == old
    wait_until_well(*staying)
    for machine in staying:
        assert not bad.answers(addresses_of(machine)[0], seconds=1)


@pytest.mark.long
def test_the_others_of_five_hosts_lose_no_packet(mesh):
    *staying, bad = machines = mesh("one", "two", "three", "four", "bad")
    one, old = machines[0], secrets(bad)
    for machine in (bad, one):
        machine.weavemesh("route", "add", "172.20.0.0/24", "--via=bad")
    declined = expel(one, "bad", answer="no\n")
    assert declined.returncode == 1 and secrets(one) == old
    assert "get a new secret: four, one, three, two" in declined.stderr
    assert "the route to 172.20.0.0/24 loses 1 of its 1 gateways" in declined.stderr
    one.weavemesh("route", "remove", "172.20.0.0/24")

    pods = [machine.add_pod("pod") for machine in staying]
    with ExitStack() as pings:
        for pod, other in ((0, 1), (1, 2), (2, 3), (3, 0)):
            pings.enter_context(undisturbed(pods[pod], pods[other]))
        result = expel(one, "bad", answer="yes\n")
        assert result.returncode == 0, result.stderr
    assert old["secret"].strip() not in result.stdout + result.stderr
    assert_is_expelled(bad, old, *staying)
    assert "removed" in one.weavemesh("status", "peers").stdout


@pytest.mark.parametrize("step", ["--stdin", pytest.param("--forget", marks=pytest.mark.long)])
def test_it_can_be_run_again_after_an_interruption(mesh, step):
    one, two, three, bad = mesh("one", "two", "three", "bad")
    old = secrets(bad)
    # This ssh loses its connection to `three` at that step.
    lossy = f'case "$*" in *" three "*) sed -u "/{step}/Q" | {SSH} "$@" | cat ;; *) exec {SSH} "$@" ;; esac'
    one.write_file("/run/lossy-ssh", f"#!/bin/sh\n{lossy}\n", mode=0o700)
    one.environment["WEAVEMESH_SSH"] = "/run/lossy-ssh"
    interrupted = expel(one, "bad", "--keep=two,three", "--yes")
    assert interrupted.returncode == 1 and "run the same command again" in interrupted.stderr
    assert secrets(two) != secrets(three)
    one.environment["WEAVEMESH_SSH"] = SSH
    for _ in range(2):
        result = expel(one, "bad", "--keep=two,three", "--yes")
        assert result.returncode == 0, result.stderr
        assert_is_expelled(bad, old, one, two, three)


def test_the_new_secret_never_goes_to_the_expelled_host(mesh):
    one, two, twin, bad = mesh("one", "two", "twin", "bad")
    # The attacker knows a secret of an unfinished rotation, and runs a host whose name leads ssh to its own machine.
    one.weavemesh("secret", "rotate")
    bad.write_file(f"{SECRET_FILE}.next", secrets(one)["secret.next"])
    old = secrets(bad)
    one.write_file(f"{HOME}/.ssh/config", "Host twin\n  HostName bad\n")

    assert expel(one, "bad", "--yes").returncode == 2
    assert expel(one, "one", "--keep=two", "--yes").returncode == 1
    typed = expel(one, "bad", "--keep=two,twin", "--yes")
    assert "leads to the expelled host" in typed.stderr and secrets(one) == old
    result = expel(one, "bad", answer="yes\n")
    assert "these lose the mesh too, until you invite them again: twin" in result.stderr
    assert result.returncode == 0, result.stderr
    assert secrets(one) == secrets(two) and secrets(bad) == old
    assert secrets(one)["secret"] not in (*old.values(), *secrets(twin).values())
    wait_until(lambda: not bad.answers(addresses_of(two)[0], seconds=1), what="the end of its tunnel")


@pytest.mark.long
def test_a_host_that_was_off_during_a_rotation_does_not_let_the_expelled_one_back_in(mesh):
    one, invited, copied, bad = machines = mesh("one", "invited", "copied", "bad")
    one.weavemesh("admin", "create")
    one.weavemesh("secret", "rotate")
    for machine in machines[1:]:
        machine.write_file(f"{SECRET_FILE}.next", secrets(one)["secret.next"])
        machine.weavemesh("secret", "rotate")
    for machine in (invited, copied):
        machine.weavemesh("stop")
    refused = expel(one, "bad", "--keep=invited", "--yes").stderr
    assert "leave it out of --keep" in refused and "with --keep" not in refused
    result = expel(one, "bad", "--keep=one", "--yes")
    assert "admin create --replace" in result.stdout and "keeps them" not in result.stdout
    remedies = [problem["remedy"] for problem in bad.status()["problems"] if problem["code"] == "wrong-secret"]
    assert not any("copy" in remedy for remedy in remedies)

    invited.run("rm", SECRET_FILE)
    invited.weavemesh(*invite(one))
    copied.write_file(SECRET_FILE, secrets(one)["secret"])
    copied.weavemesh("up")
    assert secrets(invited) == secrets(one)
    assert any("left over" in problem["sentence"] for problem in copied.status()["problems"])
    for machine in (invited, copied):
        wait_until(lambda: one.answers(addresses_of(machine)[0], seconds=1), what="the return")  # noqa: B023
        assert not bad.answers(addresses_of(machine)[0], seconds=1)
    copied.weavemesh("secret", "rotate", "--forget")
    assert secrets(copied) == secrets(one)


def test_it_fails_and_names_a_host_whose_agent_dies_at_the_last_step(mesh):
    one, two, bad = mesh("one", "two", "bad")
    old, pid = secrets(bad), two.status()["agent"]["pid"]
    # This ssh kills the agent of `two` just before it passes that step on.
    kill = f"case $line in *--forget*) {SSH} -n two kill -9 {pid} ;; esac"
    script = f"""#!/bin/sh\nwhile IFS= read -r line; do {kill}; printf '%s\\n' "$line"; done | {SSH} "$@" | cat\n"""
    one.write_file("/run/fatal-ssh", script, mode=0o700)
    one.environment["WEAVEMESH_SSH"] = "/run/fatal-ssh"
    failed = expel(one, "bad", "--keep=two", "--yes")
    assert failed.returncode == 1 and "weavemesh: two: " in failed.stderr and "is expelled;" not in failed.stdout
    one.environment["WEAVEMESH_SSH"] = SSH
    two.weavemesh("up")
    assert expel(one, "bad", "--keep=two", "--yes").returncode == 0
    assert_is_expelled(bad, old, one, two)
