"""The loader installs exactly what the agent has stored, or nothing."""

import os

import msgspec
import pytest
from msgspec.structs import replace

from tests.toolkit.lab import BIN
from tests.toolkit.leaks import COUNTING, leaves
from weavemesh.base import state_directory, state_files
from weavemesh.config.folders import keep_state_dir
from weavemesh.linux.nftables import ruleset
from weavemesh.mesh.guard import boot_record, saved
from weavemesh.mesh.guard.boot_record import Word
from weavemesh.mesh.guard.bypass import Bypass, Server
from weavemesh.mesh.guard.table import Destinations, Protected

pytestmark = pytest.mark.root

MEMBER, PRINTER, LOCAL, OUTSIDE = "10.40.0.9", "172.20.1.9", "172.20.9.53", "203.0.113.9"
GUARDED = Destinations(
    tunnel="wm0",
    ranges=(Protected("10.32.0.0/12"), Protected("fd32::/48")),
    routed=(Protected("172.20.0.0/16", ((f"{LOCAL}/32", None),)),),
)


class Member:
    """A machine with a default route, and with the files of an agent that ran before the boot."""

    def __init__(self, machine, folder):
        self.machine, self.state, self.run = machine, folder / "state", folder / "run"
        self.environment = {"WEAVEMESH_STATE_DIR": str(self.state), "WEAVEMESH_RUN_DIR": str(self.run)}
        self.state.mkdir(mode=0o700)
        self.store(GUARDED)
        self.set_epoch(1000)

    def store(self, destinations):
        content = msgspec.msgpack.encode(saved.Saved(peer="peer", epoch=1000, destinations=destinations))
        saved.write(content, state_dir=self.state, run_dir=self.state / "run of the last boot")

    def set_epoch(self, epoch):
        state_directory.write_file(self.state, state_files.EPOCH, b"%d" % epoch)

    def loader(self, verb, *, check=True):
        return self.machine.run(str(BIN / "weavemesh-guard"), verb, check=check, env=self.environment)

    def flush(self):
        self.machine.nft(f"flush ruleset; {COUNTING}")

    def leaking(self):
        return {address for address in (MEMBER, PRINTER, LOCAL, OUTSIDE) if leaves(self.machine, address)}

    def table(self):
        return self.machine.nft("list table inet weavemesh-guard")

    def routes(self):
        return "".join(self.machine.ip(family, "route", "show", "type", "unreachable") for family in ("-4", "-6"))

    @property
    def record(self):
        return boot_record.read(self.run)


@pytest.fixture
def member(lab, machine, tmp_path):
    lab.wire(machine, "eth0=192.0.2.1/24", lab.machine("router"), "eth0=192.0.2.99/24")
    machine.ip("route", "add", "default", "via", "192.0.2.99")
    machine.nft(COUNTING)
    return Member(machine, tmp_path)


def test_it_replaces_a_saved_table_with_the_stored_one_however_old_that_is(member):
    member.machine.call_async(lambda: ruleset.apply(GUARDED.table(at_boot=True)))
    expected = member.table()
    member.machine.nft("insert rule inet weavemesh-guard leaving accept")
    os.utime(member.state / "guard.boot", (0, 0))
    member.loader("load")
    assert member.table() == expected and member.record is Word.LOADED
    assert member.leaking() == {LOCAL, OUTSIDE}


def test_it_loads_thousands_of_routes(member):
    routed = tuple(Protected(f"172.20.{number // 16}.{number % 16 * 16}/28") for number in range(4096))
    member.store(replace(GUARDED, routed=routed))
    member.loader("load")
    assert member.leaking() == {OUTSIDE}


def test_its_checksum_agrees_with_the_agents_at_every_padding(member):
    for length in range(50, 130):
        epoch = b"1001".rjust(length, b"0")
        state_directory.write_file(member.state, state_files.EPOCH, epoch)
        assert "is outdated" in member.loader("load", check=False).stderr


@pytest.mark.parametrize(
    ("damage", "fault"),
    [
        (lambda _: b"", "is damaged"),
        (lambda content: content[:-4], "is damaged"),
        (lambda content: content + b"\0", "is damaged"),
        (lambda content: content[:-900] + bytes([content[-900] ^ 1]) + content[-899:], "is damaged"),
        (lambda content: bytes(len(content)), "is damaged"),
        (lambda _: state_directory.seal(b"guard 2 1000 0 0 0\n"), "has an unknown format"),
    ],
    ids=["empty", "cut off", "too long", "one bit", "zeros", "a later format"],
)
def test_a_damaged_file_loads_nothing(member, damage, fault):
    for path in member.state.glob("guard.boot*"):
        path.write_bytes(damage(path.read_bytes()))
    refusal = member.loader("load", check=False)
    assert refusal.returncode == 1 and f"guard.boot {fault}" in refusal.stderr
    member.loader("shutdown")
    assert "weavemesh" not in member.machine.nft("list tables") and not member.routes()
    assert member.record is Word.FAILED


def test_the_copy_replaces_a_file_and_a_damaged_epoch_outdates_nothing(member):
    (member.state / "guard.boot").unlink()
    os.mkfifo(member.state / "guard.boot")
    (member.state / "epoch").write_bytes((member.state / "epoch").read_bytes().replace(b"\n1000", b"\n9000"))
    member.loader("load")
    assert member.leaking() == {LOCAL, OUTSIDE}


def test_a_file_that_a_downgraded_agent_has_left_behind_loads_nothing(member):
    member.set_epoch(1001)
    assert "is outdated" in member.loader("load", check=False).stderr
    for verb in ("hold", "restore", "shutdown"):
        member.loader(verb)
        assert MEMBER in member.leaking()


def test_a_failure_stands_until_there_is_a_guard_to_load(member):
    state_directory.remove_file(member.state, state_files.GUARD_BOOT)
    assert "is missing" in member.loader("load", check=False).stderr
    (member.run / "agent.pid").touch()
    assert member.loader("load", check=False).returncode == 1 and member.record is Word.FAILED
    member.store(GUARDED)
    member.loader("load")
    assert member.record is Word.ON


def test_a_new_host_needs_no_guard(member):
    for path in member.state.iterdir():
        path.unlink()
    member.loader("load")
    assert member.record is None


@pytest.mark.parametrize("was_down", [False, True])
def test_a_soft_reboot_is_like_a_real_one(member, was_down):
    member.loader("load")
    (member.run / "agent.pid").touch()
    if was_down:
        boot_record.turn_off(member.run)
    member.loader("shutdown")
    member.flush()
    member.loader("load")
    assert member.leaking() == {LOCAL, OUTSIDE} and not member.routes() and member.record is Word.LOADED


def test_the_table_waits_for_a_firewall_that_started_before_the_state_was_mounted(member):
    unmounted = member.state.rename(member.state.with_name("unmounted"))
    member.loader("hold")
    unmounted.rename(member.state)
    member.loader("load")
    assert "weavemesh" not in member.machine.nft("list tables") and member.leaking() == {LOCAL, OUTSIDE}
    member.loader("restore")
    assert member.leaking() == {LOCAL, OUTSIDE} and not member.routes()


def test_it_finds_the_state_directory_that_the_agent_has_kept(member):
    keep_state_dir(member.run, state_dir=member.state)
    del member.environment["WEAVEMESH_STATE_DIR"]
    member.loader("load")
    assert member.leaking() == {LOCAL, OUTSIDE}


def test_it_leaves_an_agents_table_alone_but_replaces_a_flushed_one(member):
    member.loader("load")
    (member.run / "agent.pid").touch()
    member.machine.call_async(lambda: ruleset.apply(GUARDED.table()))
    of_agent = member.table()
    for verb in ("load", "restore"):
        member.loader(verb)
        assert member.table() == of_agent
    member.flush()
    member.loader("restore")
    assert member.leaking() == {LOCAL, OUTSIDE}


def test_routes_stand_in_during_a_flush_and_go_even_if_the_file_has(member):
    member.loader("load")
    member.loader("hold")
    member.flush()
    assert member.leaking() == {LOCAL, OUTSIDE} and "fd32::/48" in member.routes()
    state_directory.remove_file(member.state, state_files.GUARD_BOOT)
    member.loader("restore")
    assert not member.routes()


def test_a_resolver_in_the_range_works_while_the_firewall_loads_but_not_at_shutdown(member):
    member.store(replace(GUARDED, bypass=Bypass(servers=(Server(MEMBER),))))
    member.loader("load")
    member.loader("hold")
    assert member.leaking() == {MEMBER, LOCAL, OUTSIDE}
    member.loader("shutdown")
    member.loader("restore")
    member.flush()
    assert member.leaking() == {LOCAL, OUTSIDE}


def test_a_host_without_ipv6_gets_the_other_routes(member):
    member.machine.run("sysctl", "-w", "net.ipv6.conf.all.disable_ipv6=1")
    member.loader("load")
    member.loader("shutdown")
    member.flush()
    assert member.leaking() == {LOCAL, OUTSIDE}


def test_nothing_happens_while_the_service_is_disabled_or_after_down(member):
    for verb in ("hold", "restore", "shutdown"):
        member.loader(verb)
        assert MEMBER in member.leaking()
    member.loader("load")
    member.flush()
    boot_record.turn_off(member.run)
    for verb in ("load", "hold", "restore", "shutdown"):
        member.loader(verb)
        assert MEMBER in member.leaking()


@pytest.mark.parametrize("verbs", [("load", "hold"), ("hold", "load")], ids=" before ".join)
def test_a_ruleset_with_an_owned_guard_loads_at_boot(member, verbs):
    """The kernel would refuse to add the saved flag to our table, and with it the operator's whole file."""
    for verb in verbs:
        member.loader(verb)
    assert member.leaking() == {LOCAL, OUTSIDE}
    member.machine.nft("table inet operator { }; table inet weavemesh-guard { flags owner; }")
    member.loader("restore")
    assert member.leaking() == {LOCAL, OUTSIDE} and not member.routes() and member.record is Word.LOADED
