"""The agent runs from its image on hosts without Python, in each way of docs/guides/container-hosts.md."""

import json
import re
import shutil
import subprocess
from dataclasses import dataclass

import pytest

from tests.platforms.debian import Host, boot, disks, power_on, prepare_engines, shut_down
from tests.platforms.early_packets import leaked_at_boot, send_at_boot
from tests.toolkit.containerimage import build_root
from tests.toolkit.current_image import current_image
from tests.toolkit.lab import CNI_CONFIG, PROJECT, wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

PAGE = "docs/guides/container-hosts.md"
RELEASE = "/srv/release"
PACKAGES = "docker.io docker-cli docker-compose podman crun iptables nftables dbus iproute2 curl"

_INSTALL = rf"""
mount -t proc wm proc; mount --rbind /dev dev; mount --bind /etc/resolv.conf etc/resolv.conf
printf '#!/bin/sh\nexit 101\n' >usr/sbin/policy-rc.d; chmod +x usr/sbin/policy-rc.d
DEBIAN_FRONTEND=noninteractive chroot . sh -ec \
    'apt-get update -qq; apt-get install -y -qq --no-install-recommends {PACKAGES} >/dev/null'
rm usr/sbin/policy-rc.d
"""
_NEXT_RELEASE = """
docker create --name next localhost/weavemesh:current
touch next-release; docker cp next-release next:/; docker commit next example.org/weavemesh:next; docker rm next
docker save -o /srv/next.tar example.org/weavemesh:next; docker rmi example.org/weavemesh:next
"""
"""An image that differs by one file."""
_PUBLISH = f"cd {RELEASE}; sha256sum weavemesh* compose.yaml >SHA256SUMS"
_ARCHIVE = f"{RELEASE}/weavemesh-image-1.0.0-amd64.tar"


@dataclass(frozen=True)
class ContainerHost:
    """A host that runs the agent in one way."""

    host: Host
    way: str
    """A heading of the page."""

    @property
    def engine(self):
        return "podman" if self.way == "Quadlet" else "docker"

    def __call__(self, script, *, status=0):
        return self.host(f"PATH=$PATH:/opt/bin; cd /srv/downloads\n{script}", status=status)

    def follow(self, heading, number=1):
        text = blocks(PAGE, heading)[number - 1].text.replace("https://example.org/weavemesh", f"file://{RELEASE}")
        return self(text.replace("docker ", f"{self.engine} "))

    def follow_table(self, heading):
        """Run the command in the row of its way."""
        section = (PROJECT / PAGE).read_text().partition(f"## {heading}\n")[2]
        return self(re.search(rf"(?im)^\|[^|\n]*{self.way}[^|\n]*\| `([^`]+)`", section)[1])

    def log(self):
        return self("docker logs weavemesh" if self.way in ("docker run", "Compose") else "journalctl -u weavemesh")

    def replace_container(self):
        self.follow_table("Upgrade the image")
        if self.way == "docker run":
            self.follow(self.way)

    def agent(self):
        """What the agent says of itself, when all is well."""
        ask = "weavemesh status --json >status 2>errors && cat status || :"
        printed = wait_until(lambda: self(ask), what="a good status")
        return json.loads(printed)["agent"]

    def runs_next_release(self):
        return self(f"ls /proc/{self.agent()['pid']}/root").count("next-release") == 1

    def leftovers(self):
        listed = self(
            "find / /run -xdev -name '*weavemesh*' ! -path '/run/systemd/*' ! -path '/root/*' || :; ip -o link; "
            "systemctl list-units --all --no-legend 'weavemesh*'; "
            f"nft list ruleset; cat /proc/[0-9]*/comm || :; docker network ls; {self.engine} images"
        )
        return [line for line in listed.splitlines() if re.search(r"weavemesh|wireguard|\bwm", line)]

    def fetches(self, container, name):
        fetch = f"timeout 10 {self.engine} exec {container} wget -qO- http://{name} || :"
        return wait_until(lambda: "hello" in self(fetch), what=f"the page of {name}")


@pytest.fixture(scope="module")
def archive():
    if subprocess.check_output(["dpkg", "--print-architecture"], text=True) != "amd64\n":
        pytest.skip("needs amd64, which the page names")
    return current_image()


@pytest.fixture(scope="module")
def root(roots, archive):
    """Debian 13 with Docker and podman, and the files of a release."""
    root = roots(13).with_name("containers")
    subprocess.run(["cp", "-a", roots(13), root], check=True)
    subprocess.run(["unshare", "--mount", "sh", "-ec", _INSTALL], cwd=root, check=True)
    prepare_engines(root)
    shutil.copytree(PROJECT / "deploy/containers", f"{root}{RELEASE}")
    shutil.copy(archive, f"{root}{_ARCHIVE}")
    (root / "srv/box.tar").write_bytes(build_root())
    (root / "srv/downloads").mkdir()
    return root


@pytest.fixture
def mesh(root, ways):
    """host1 and host2, which run the agent in the ways of the test's parameter."""
    with boot(root) as hosts:
        yield start_mesh(hosts, ways)


def start_mesh(hosts, ways):
    one, other = (ContainerHost(host, way) for host, way in zip(hosts, ways, strict=True))
    for host in (one, other):
        host("! command -v python3")
        host(f"{_PUBLISH}; {host.engine} import /srv/box.tar alpine")
        host.follow("Load the image")
        host.follow("Install the command")
    one("docker import -c 'CMD trap exit TERM; httpd -f -h /www & wait' /srv/box.tar nginx")
    one.follow("The secret and the options", 1)
    other("mkdir /etc/weavemesh")
    shutil.copy(one.host.path("/etc/weavemesh/secret"), other.host.path("/etc/weavemesh"))
    other.follow("The secret and the options", 2)
    for host in (one, other):
        host.follow(host.way)
    wait_until(lambda: "weavemesh" in one("docker network ls"), what="Docker's network")
    other.agent()
    return one, other


@pytest.mark.long
@pytest.mark.parametrize("ways", [("systemd unit", "Quadlet"), ("docker run", "Compose")], ids="-".join)
def test_the_agent_and_the_containers_return_after_a_boot(root, ways):
    web, *_ = blocks(PAGE, "Connect containers")[0].commands()
    with disks(root, count=2) as folders:
        with power_on(root, folders) as hosts:
            one, _ = start_mesh(hosts, ways)
            one(web.line)
            shut_down(hosts)
        # The second boot follows a power cut.
        for _ in range(2):
            with power_on(root, folders) as hosts:
                one, other = (ContainerHost(host, way) for host, way in zip(hosts, ways, strict=True))
                address = "$(weavemesh ps --all | awk '$1 == \"web\" {print $4}')"
                other.host.wait_for("hello", f"PATH=$PATH:/opt/bin; curl -sm2 {address}")
                one.agent()
                other.agent()


@pytest.mark.parametrize("ways", [("systemd unit", "Quadlet")], ids=["unit-quadlet"])
def test_services_of_systemd(mesh):
    one, other = mesh
    *commands, fetch = blocks(PAGE, "Connect containers")[0].commands()
    for command in commands:
        {"host1": one, "host2": other}[command.host](command.line)
    other.fetches("client", "web")
    assert "hello" in other(fetch.line)
    assert_secret_is_only_in_its_file(other)

    before = one.agent()["pid"], one("ip -o link show wm0")
    one("systemctl restart docker")
    other.fetches("client", "web")
    assert one.agent()["pid"] == before[0]
    assert "Unable to locate plugin" not in one("journalctl -u docker"), "Docker has not waited for the agent"

    other("systemctl restart weavemesh; test -S /run/weavemesh/agent.sock")
    assert "ready" in other("systemctl show -p StatusText weavemesh"), "the quadlet has waited for the agent"

    assert_upgrade_can_be_taken_back(mesh)
    assert one("ip -o link show wm0") == before[1], "the tunnel device has stayed"
    assert_nothing_stays(mesh)


@pytest.mark.parametrize("ways", [("docker run", "Compose")], ids=["run-compose"])
def test_containers_of_docker(mesh):
    one, other = mesh
    one(blocks(PAGE, "Connect containers")[0].commands()[0].line)
    other("docker run -d --name client --stop-timeout 0 $(weavemesh dns-args) alpine sleep 9999")
    other("weavemesh attach client")
    other.fetches("client", "web")
    assert_secret_is_only_in_its_file(other)
    one("systemctl restart docker")
    other("docker restart client")
    other.fetches("client", "web")
    assert_upgrade_can_be_taken_back(mesh)
    assert_nothing_stays(mesh)


@pytest.mark.parametrize(
    "ways", [("systemd unit", way) for way in ("systemd unit", "Quadlet", "Compose")], ids="-".join
)
def test_commands_work_as_on_other_hosts(mesh):
    _, host = mesh
    wait_until(lambda: "weavemesh" in host("docker network ls"), what="Docker's network")
    host("weavemesh check; docker import /srv/box.tar alpine")
    host("docker run -d --name box --stop-timeout 0 --network weavemesh alpine sleep 9999")
    routes = "ip -6 route show table all"
    in_box = f"nsenter -n -t $(docker inspect -f '{{{{.State.Pid}}}}' box) {routes}"
    wait_until(lambda: re.search(r"::1 .* src fd", host(in_box)), what="the route that the agent adds for localhost")
    host("docker exec -d box ping 10.32.0.1; weavemesh capture box icmp | head -c 300 >packets")
    assert host("wc -c <packets") == "300\n"
    wait_until(lambda: "tcpdump" not in host("cat /proc/[0-9]*/comm || :"), what="the end of the capture")
    host("echo 'policies: {open: {for: any, in: any}}' | tee policy.yaml | weavemesh policy apply -")
    host("weavemesh policy apply policy.yaml")
    assert host("printf 'a\\nb\\n' | while read -r line; do weavemesh version >/dev/null; echo $line; done") == "a\nb\n"
    assert "nor a running container" in host("weavemesh attach missing", status=1)

    host("weavemesh cni install; ip netns add pod")
    variables = "CNI_COMMAND=ADD CNI_CONTAINERID=wm CNI_NETNS=/run/netns/pod CNI_IFNAME=eth0"
    host(f"echo '{json.dumps(CNI_CONFIG)}' | {variables} /opt/cni/bin/weavemesh")

    assert "`weavemesh set --mtu=1300`" in host("weavemesh up --mtu 1300", status=1)
    host("echo WEAVEMESH_MTU=big >/etc/weavemesh/options; weavemesh stop")
    host("weavemesh status", status=3)
    assert "'big' is not a number" in host("weavemesh up || :")
    host("echo WEAVEMESH_PORT=22 >/etc/weavemesh/options")
    assert "22" in host("weavemesh up", status=1).splitlines()[-2], "the agent itself finds that sshd has this port"
    host("weavemesh set --mtu=1300 --unset=port; weavemesh up")
    assert host.agent()["mtu"] == 1300

    name = host.agent()["name"]
    host("weavemesh down; ! ip link show wm0")
    host("weavemesh up")
    assert host.agent()["name"] == name
    if host.way != "Compose":
        # As at boot.
        host("systemctl stop weavemesh-guard")
        host("weavemesh down; rm -r /run/weavemesh; systemctl stop docker; systemctl start multi-user.target")
        assert host.agent()["name"] == name
    host("weavemesh down --leave")
    assert "with 1 other host" in host("weavemesh up host1")
    assert host.agent()["name"] != name
    assert_nothing_stays(mesh)


@pytest.mark.parametrize("way", ["systemd unit", "Quadlet"])
def test_the_service_gets_the_boot_guard(root, archive, way):
    def load_image(host):
        shutil.copy(archive, host.host.path(_ARCHIVE))
        host(_PUBLISH)
        host.follow("Load the image")
        host.follow("Install the command")

    guard_files = "find /etc/systemd -name 'weavemesh-guard*'"
    with disks(root, count=2) as folders:
        with power_on(root, folders) as hosts:
            host = ContainerHost(hosts.host1, way)
            send_at_boot(host.host)
            load_image(host)
            host.follow("The secret and the options", 1)
            host.follow(host.way)
            host.agent()

        with power_on(root, folders) as hosts:
            host = ContainerHost(hosts.host1, way)
            assert not leaked_at_boot(host.host)
            host.agent()
            host("ln -sf /dev/null /etc/systemd/system/weavemesh-guard-shutdown.service")
            host.replace_container()
            host("test -L /etc/systemd/system/weavemesh-guard-shutdown.service")
            host("systemctl unmask weavemesh-guard-shutdown")
            host.replace_container()
            assert len(host(guard_files).split()) == 4, "the three files, and the link that enables one"


def assert_secret_is_only_in_its_file(host):
    secret = host("cat /etc/weavemesh/secret").strip()
    printed = host("weavemesh secret").strip()
    seen = host(
        "cat /proc/[0-9]*/cmdline /proc/[0-9]*/environ 2>/dev/null | tr -cd '[:print:]'; journalctl; "
        f"{host.engine} inspect weavemesh"
    )
    assert secret not in seen
    assert printed not in seen


def assert_upgrade_can_be_taken_back(mesh):
    one, other = mesh
    names = [host.agent()["name"] for host in mesh]
    one(_NEXT_RELEASE)
    for host in mesh:
        shutil.copy(one.host.path("/srv/next.tar"), host.host.path(_ARCHIVE))
        host(_PUBLISH)
        host.follow("Upgrade the image", 1)
        host.follow("Load the image")
        host.follow("Install the command")
        host.replace_container()
        assert host.runs_next_release()
    other.fetches("client", "web")
    for host in mesh:
        host.follow("Upgrade the image", 2)
        host.replace_container()
        assert not host.runs_next_release()
        assert "event=agent-ready" in host.log()
    other.fetches("client", "web")
    assert [host.agent()["name"] for host in mesh] == names


def assert_nothing_stays(mesh):
    for host in mesh:
        host.follow("Uninstall the container")
        # As the page says, an attached container stays cut off from its bridge until it is restarted.
        host("docker ps -qf name=client | xargs -r docker restart")
        host("rm -r /srv/release/* /srv/downloads/*")
        wait_until(lambda host=host: not host.leftovers(), what=f"the removal of {host.leftovers()}")
