"""install.sh installs, upgrades and takes back a release, and changes nothing if it cannot trust the folder."""

import subprocess

import pytest

from tests.platforms.debian import RELEASES, leftovers
from tests.platforms.releases import PACKAGES, PAGE_ADDRESS, PAGE_KEY, served_in_the_lab
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.pages import Clipboard, blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]
each_release = pytest.mark.parametrize("release", RELEASES, ids="debian{}".format)

SCRIPT = PROJECT / "deploy/release/install.sh"
PAGE = "docs/guides/install.md"
OLD, NEW = "9.2.0", "9.2.1.dev1+g1a2b3c4"
"""The second one has characters that are special in an address."""
FILES = "find /etc /opt /usr /tmp /var/lib/dpkg /var/lib/apt ! -type d -printf '%p %T@\\n' | sort"
CHANGE_A_BYTE = "printf x | dd bs=1 seek=9 conv=notrunc status=none of="

DAMAGE = {
    "rm SHA256SUMS": "check the address",
    "rm SHA256SUMS.asc": "not complete",
    "rm weavemesh.asc": "not complete",
    "rm apt/InRelease": "not complete",
    "rm apt/*.deb": "not complete",
    "truncate -s 1M apt/*.deb": "does not have its checksum",
    f"{CHANGE_A_BYTE}$(ls apt/*.deb)": "does not have its checksum",
    f"{CHANGE_A_BYTE}apt/Packages": "does not have its checksum",
    "truncate -s 1M apt/*.deb; sha256sum apt/* >SHA256SUMS": "signature of SHA256SUMS is not valid",
    ": >SHA256SUMS.asc": "signature of SHA256SUMS is not valid",
    ": >weavemesh.asc": "signature of SHA256SUMS is not valid",
    "rm SHA256SUMS.asc; touch UNSIGNED": "add --unsigned",
}
"""Commands in the folder of a release, and a part of the error."""


def install(host, arguments, *, status=0):
    host.path("/root/install.sh").write_bytes(SCRIPT.read_bytes())
    return host(f"cat /root/install.sh | sh -s -- {arguments}", online=True, status=status)


def refusal(host, arguments, *, status=1):
    before = host(FILES)
    printed = install(host, arguments, status=status)
    assert host(FILES) == before
    return printed.splitlines()[-1]


def service_pid(host):
    return host("systemctl show --value -p MainPID weavemesh").strip()


def start_service(host):
    assert service_pid(host) == "0"
    host("weavemesh secret --write; systemctl enable --now weavemesh")


def assert_replaces(host, version, change):
    """The service runs again, as the same host."""
    pid, identity = service_pid(host), host("sha256sum /var/lib/weavemesh/identity.key")
    printed = change()
    assert "unable to delete old directory '/opt" not in printed
    assert host("weavemesh version") == f"weavemesh {version}\n"
    assert service_pid(host) not in (pid, "0")
    assert host("sha256sum /var/lib/weavemesh/identity.key") == identity
    wait_until(lambda: "all is well" in host("weavemesh status || :"), what="a good status")


@pytest.mark.parametrize("release", [13], ids="debian{}".format)
def test_one_line_installs_and_joins(hosts, publisher):
    publisher.publish("line", OLD, key=publisher.key, url="http://host1")
    hosts.install(PACKAGES.format("curl"))
    clipboard = Clipboard()
    with served_in_the_lab(hosts.host1, publisher.path("line")) as address:
        for command in blocks(PAGE, "Install and join in one line")[0].commands():
            printed = getattr(hosts, command.host)(clipboard.paste(command.line).replace(PAGE_ADDRESS, address))
            assert command.shows(printed.replace(address, PAGE_ADDRESS)), printed
            clipboard.copy(printed)
    wait_until(lambda: "1 of 1 other" in hosts.host2("weavemesh status || :"), what="the tunnel")


@each_release
def test_package_is_upgraded_and_taken_back(hosts, publisher):
    host, key = hosts.host1, publisher.key
    address = publisher.publish("moving", OLD, key=key)
    assert host("command -v curl wget gpg python3 || :") == ""
    assert key in install(host, address)
    host("ls /opt/weavemesh/lib/packages/dns/__pycache__/zone.*.pyc")
    start_service(host)
    pid = service_pid(host)
    assert "already installed" in install(host, f"{address}/")
    assert service_pid(host) == pid

    publisher.publish("moving", NEW, key=key)
    by_apt = blocks(PAGE, "Upgrade with apt")[0].text
    assert_replaces(host, NEW, lambda: host(by_apt, online=True))

    publisher.publish("moving", OLD, key=key, made_at=1_700_000_000)
    assert "add --downgrade" in refusal(host, address)
    assert_replaces(host, OLD, lambda: install(host, f"{address} --downgrade"))
    assert "already the newest" in host(by_apt, online=True)

    assert_replaces(host, NEW, lambda: install(host, publisher.publish("other", NEW, key=key)))
    host("apt-get purge -y weavemesh")
    assert leftovers(host) == []


@each_release
def test_refuses_a_damaged_folder(hosts, publisher):
    for damage, error in DAMAGE.items():
        address = publisher.publish("damaged", OLD, key=publisher.key)
        subprocess.run(["sh", "-ec", damage], cwd=publisher.path("damaged"), check=True)
        assert error in refusal(hosts.host1, address), damage


@each_release
def test_refuses_another_key_until_it_is_named(hosts, publisher):
    host, key, other = hosts.host1, publisher.key, publisher.new_key()
    unsigned = publisher.publish("unsigned", OLD, key=None)
    signed = publisher.publish("signed", OLD, key=key)
    changed = publisher.publish("changed", OLD, key=other)
    assert "asks for a signature" in refusal(host, f"{unsigned} --key {key}")
    assert f"not {key}" in refusal(host, f"{changed} --key {key}")
    assert "whole fingerprint" in refusal(host, f"{signed} --key {key[-16:]}", status=2)
    install(host, f"{unsigned} --unsigned")
    assert unsigned in host("apt-cache policy weavemesh")

    # The file with the key is not signed, so a server can add a key to it.
    publisher.run(f"gpg --armor --export {key} {other} >{publisher.path('signed')}/weavemesh.asc")
    install(host, f"{signed} --key={key.lower()}")
    assert signed in host("apt-cache policy weavemesh")
    publisher.publish("signed", OLD, key=other)
    host("apt-get update --error-on=any", online=True, status=100)

    assert "the key has changed" in refusal(host, changed)
    assert "has signed the last one" in refusal(host, f"{unsigned} --unsigned")
    install(host, f"{changed} --key {other}")
    assert changed in host("apt-cache policy weavemesh")
    assert "the key has changed" in refusal(host, publisher.publish("signed", OLD, key=key))


@pytest.mark.parametrize("release", [13], ids="debian{}".format)
def test_wheel_is_upgraded_and_taken_back(hosts, publisher):
    host, key = hosts.host1, publisher.key
    old, new = publisher.publish("old", OLD, key=key), publisher.publish("new", NEW, key=key)
    assert "missing or older" in refusal(host, f"{old} --python python3")
    host("apt-get update; apt-get install -y --no-install-recommends python3-venv wireguard-go wget", online=True)
    install(host, f"{old} --python python3")
    start_service(host)
    assert "already installed" in install(host, old)

    host("apt-get install -y --no-install-recommends curl", online=True)
    page = blocks(PAGE, "From a release")[0].text.replace(PAGE_ADDRESS, new).replace(PAGE_KEY, key)
    assert_replaces(host, NEW, lambda: host(page, online=True))
    assert "add --downgrade" in refusal(host, old)
    host("echo '# mine' >>/etc/systemd/system/weavemesh.service")
    assert_replaces(host, OLD, lambda: install(host, f"{old} --downgrade"))
    host("dpkg-query --show weavemesh", status=1)
    assert "# mine" in host("cat /etc/systemd/system/weavemesh.service")
    assert host("ls /usr/local/share/*/*/*weavemesh* | wc -l") == "3\n", "the completion for three shells"
    host(blocks(PAGE, "Uninstall")[1].text)
    assert leftovers(host) == []


def test_a_script_that_is_cut_off_does_nothing():
    script = SCRIPT.read_text().rstrip()
    ends = [index for index, character in enumerate(script) if character == "\n"]
    for end in (*ends, *range(ends[-1], len(script) + 1)):
        done = subprocess.run(["sh", "-s", "--", "--help"], input=script[:end], capture_output=True, text=True)
        assert ("--help" in done.stderr or "usage" in done.stdout) == (end == len(script)), script[:end][-80:]
