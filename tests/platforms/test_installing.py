"""Each way to install works on fresh hosts, by the commands of its page."""

import json
import re
import shutil
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.platforms.debian import COPY, RELEASES, leftovers
from tests.platforms.releases import PAGE_ADDRESS, PAGE_KEY
from tests.toolkit.containerimage import build_root
from tests.toolkit.lab import CNI_CONFIG, wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]
each_release = pytest.mark.parametrize("release", RELEASES, ids="debian{}".format)

INSTALL = "docs/guides/install.md"
TOOLS = "apt-get install -y --no-install-recommends iproute2 iputils-ping"
LACKING = "import os, signal; vars(os).pop('memfd_create', 0), vars(os).pop('pidfd_open', 0), \
vars(signal).pop('pidfd_send_signal', 0)"
"""As a line of a .pth file, it removes what conda-forge's Python lacks, even if a later build has it."""
COMPLETIONS = {
    "bash": "bash-completion/completions/weavemesh",
    "zsh": "zsh/vendor-completions/_weavemesh",
    "fish": "fish/vendor_completions.d/weavemesh.fish",
}

RUNTIME_SETTINGS = """
mkdir /etc/docker /etc/containers
echo '{"storage-driver": "vfs"}' >/etc/docker/daemon.json
mount -t tmpfs wm $(mkdir /var/lib/containers; echo /var/lib/containers)
printf '[containers]\\ncgroups = "disabled"\\n' >/etc/containers/containers.conf
"""
"""The root of a host is an overlay, and its control group may have no controllers."""


def commands(page, heading, number=1):
    return blocks(page, heading)[number - 1].text


@each_release
def test_release(hosts, publisher):
    address = publisher.publish("start", "0.2.0", key=publisher.key)
    page = commands(INSTALL, "From a release").replace(PAGE_ADDRESS, address).replace(PAGE_KEY, publisher.key)
    hosts.install(f"apt-get update\n{TOOLS} curl\n{page}")
    assert_hosts_connect(hosts)
    assert_cni_plugin_works(hosts)
    assert_service_runs(hosts)
    hosts.host2(commands(INSTALL, "Uninstall", 1))
    assert leftovers(hosts.host2) == []


@pytest.mark.parametrize("release", [12], ids="debian{}".format)
def test_make_install_follows_the_readme_and_upgrades(hosts):
    hosts.install(f"apt-get update\n{TOOLS} make")
    # The second host has an environment from pip, which `make install` keeps using.
    hosts.host2(commands(INSTALL, "With pip"), online=True)
    installing, starting, _ = blocks("README.md", "Hosts with Docker")
    for command in installing.commands():
        getattr(hosts, command.host)(command.line, online=True)
    assert "weavemesh" in hosts.host1("dpkg-query --show")
    assert "weavemesh" not in hosts.host2("dpkg-query --show")
    hosts.follow_blocks([starting])

    for host in hosts:
        before = host("systemctl show --value -p MainPID weavemesh")
        host(f"export WEAVEMESH_BUILD_VERSION=9.0.0; {commands(INSTALL, 'From a clone')}", online=True)
        assert host("weavemesh version") == "weavemesh 9.0.0\n"
        assert host("systemctl show --value -p MainPID weavemesh") not in (before, "0\n")
    wait_until(lambda: "1 of 1 other" in hosts.host2("weavemesh status || :"), what="the tunnel")
    assert "DOWNGRADE=yes" in hosts.host1("make install", online=True, status=2)


@each_release
def test_copy_of_the_repository(hosts):
    hosts.install(commands(INSTALL, "With pip") + commands(INSTALL, "Copy of the repository") + TOOLS)
    assert_hosts_connect(hosts)
    assert_cni_plugin_works(hosts)
    assert_service_runs(hosts)
    hosts.host2(commands(INSTALL, "Uninstall", 2))
    assert leftovers(hosts.host2) == []


@pytest.mark.parametrize("release", [13], ids="debian{}".format)
def test_demo_installs_only_what_it_needs(hosts):
    host = hosts.host1
    host("apt-get update; apt-get install -y --no-install-recommends make; make demo", online=True)
    assert host("command -v gcc containerd iperf3 .venv/bin/pytest || :") == ""


@each_release
def test_wheel_needs_no_compiler(hosts):
    hosts.install(commands(INSTALL, "With pip") + commands(INSTALL, "Wheel") + TOOLS)
    assert_hosts_connect(hosts)
    assert_cni_plugin_works(hosts)


@each_release
def test_each_way_to_install_can_follow_the_other(hosts):
    host = hosts.host1
    with_pip = commands(INSTALL, "With pip") + commands(INSTALL, "Wheel")
    with_apt = commands(INSTALL, "Debian package", 2)
    host(commands(INSTALL, "Debian package", 1), online=True)
    for installing, uninstalling in ((with_pip, 2), (with_apt, 1), (with_pip, 2)):
        host(installing, online=True)
        assert "ready" in host("weavemesh up --init --enable")
        host("systemctl is-active weavemesh-guard; systemctl is-active weavemesh-guard-shutdown")
        wait_until(lambda: "all is well" in host("weavemesh status || :"), what="a good status")
        assert "last host" in host("weavemesh down --leave")
        host(commands(INSTALL, "Uninstall", uninstalling))
        assert leftovers(host) == ["/var/lib/weavemesh-admin"]


@each_release
def test_sdist_without_a_compiler_says_how_to_get_the_static_executables(hosts):
    _, pip = commands(INSTALL, "sdist").splitlines(keepends=True)
    hosts.install(commands(INSTALL, "With pip") + pip + TOOLS)
    assert_hosts_connect(hosts)
    remedy = re.search(r"`(apt-get install .+?)`", hosts.host2("weavemesh cni install", status=1))
    assert remedy is not None
    hosts.host2(f"{remedy[1]} -y --no-install-recommends", online=True)
    assert_cni_plugin_works(hosts)
    assert remedy[1] in hosts.host2("weavemesh up --enable")
    hosts.host2(pip.replace("install", "install --force-reinstall --no-cache-dir"), online=True)
    assert_service_runs(hosts)


@each_release
def test_git_repository(hosts):
    repository = f"mkdir -p /srv/git; cp -r {COPY}/.git /srv/git/weavemesh\n"
    hosts.install(repository + commands(INSTALL, "With pip") + commands(INSTALL, "git") + TOOLS)
    assert_hosts_connect(hosts)
    hosts.host2("test -x /opt/weavemesh/bin/weavemesh-guard")


@each_release
def test_debian_package_brings_no_kernel_and_leaves_nothing(hosts):
    builder, other = hosts
    builder(commands(INSTALL, "Debian package", 1), online=True)
    (package,) = builder.path(f"{COPY}/dist").glob("*.deb")
    shutil.copy(package, other.path(f"{COPY}/dist"))
    hosts.install(commands(INSTALL, "Debian package", 2) + TOOLS)
    assert not re.findall(r"linux-image\S*|\S*dkms", other("dpkg-query --show"))
    for shell, script in COMPLETIONS.items():
        other(f"weavemesh completion {shell} | cmp - /usr/share/{script}")
    assert_hosts_connect(hosts)
    assert_cni_plugin_works(hosts, "--bin-dir /srv/plugins")
    other("systemctl enable --now weavemesh")
    before = other("systemctl show --value -p MainPID weavemesh")
    other("dpkg -i dist/*.deb")
    assert other("systemctl show --value -p MainPID weavemesh") not in (before, "0\n"), "an upgrade restarts the agent"
    other("ip netns exec db ping -c1 -w60 10.32.0.2")

    other(commands(INSTALL, "Uninstall", 1))
    assert leftovers(other) == []

    identity = builder("sha256sum /var/lib/weavemesh/identity.key")
    builder("apt-get remove -y weavemesh; dpkg -i dist/*.deb")
    assert "has 10.32.0.1 in the mesh" in builder("weavemesh up")
    assert builder("sha256sum /var/lib/weavemesh/identity.key") == identity
    # As after an upgrade of the system, which has replaced Python.
    assert "may have stayed" in builder("rm /opt/weavemesh/bin/python*; apt-get purge -y weavemesh")


@each_release
def test_docker_and_podman_of_the_release_work_also_after_uninstalling(hosts, release):
    host, has_cni = hosts.host2, release == 12
    hosts.install(commands(INSTALL, "With pip") + commands(INSTALL, "Wheel") + TOOLS)
    host(RUNTIME_SETTINGS + ("echo '[network]\nnetwork_backend = \"cni\"' >>/etc/containers/containers.conf" * has_cni))
    runtimes = "docker.io podman crun iptables dbus " + (
        "containernetworking-plugins" if has_cni else "docker-cli nftables"
    )
    host(f"apt-get install -y --no-install-recommends {runtimes}", online=True)
    host.path("/run/image.tar").write_bytes(build_root())
    host("docker import /run/image.tar box; podman import /run/image.tar box")
    assert_hosts_connect(hosts)

    wait_until(lambda: "weavemesh" in host("docker network ls"), what="Docker's network")
    host(commands("docs/guides/docker.md", "Create another network"))
    host("docker run -d --name stays --network backend box sleep 9999; docker exec stays ping -c1 -w60 10.32.0.2")
    host("docker run --rm $(weavemesh dns-args) --network weavemesh box ping -c1 -w60 web")
    host("weavemesh cni install --bin-dir /usr/lib/cni")
    if has_cni:
        host("podman run --rm --cap-add NET_RAW --network weavemesh box ping -c1 -w60 web")
    else:
        host("podman run -d --cap-add NET_RAW --name other box sleep 9999; weavemesh attach other")
        host("podman exec other ping -c1 -w60 10.32.0.2")
    wait_until(lambda: "all is well" in host("weavemesh status || :"), what="a good status")

    host(commands(INSTALL, "Uninstall", 2).partition("\n")[2])
    assert leftovers(host) == []
    assert "weavemesh" not in host("docker network ls; podman network ls")
    host("docker run --rm box ping -c1 -w60 192.0.2.1")
    # Only its own host: Docker's chain FORWARD drops the other packets of podman 5.
    host("podman run --rm --cap-add NET_RAW box ping -c1 -w60 192.0.2.2")


@pytest.mark.parametrize("version", ["3.12", "3.14"], ids="python{}".format)
@pytest.mark.parametrize("release", [13], ids="debian{}".format)
def test_python_of_conda_forge(hosts, version):
    """The other tests run Debian's 3.11 and 3.13. What conda-forge's builds lack is the same in all versions."""
    add_micromamba(hosts)
    python = re.sub(r"python=[\d.]+", f"python={version}", commands(INSTALL, "Another Python"))
    hosts.install(f"{python}apt-get update\n{TOOLS} wireguard-go\n{commands(INSTALL, 'sdist')}")
    for host in hosts:
        assert json.loads(host("weavemesh version --json"))["python"].startswith(f"{version}.")
        if version == "3.12":
            host.path("/opt/weavemesh/lib/python3.12/site-packages/wm.pth").write_text(LACKING)
    assert_hosts_connect(hosts)
    assert_service_runs(hosts)


@pytest.mark.parametrize("version", ["3.12", "3.14"], ids="py{}".format)
@pytest.mark.parametrize("release", [13], ids="debian{}".format)
def test_package_stays_when_the_system_gets_another_python(hosts, publisher, version):
    """These are the versions of Ubuntu 24.04 and 26.04, but built by conda-forge."""
    address = publisher.publish("python", "0.2.0", key=publisher.key)
    hosts.install(f"sh deploy/release/install.sh {address}\n{TOOLS}")
    add_micromamba(hosts)
    hosts.install(f"""
        micromamba create -y -p /opt/python -c conda-forge python={version}
        ln -s /opt/python/lib/python{version} /usr/lib
        ln -sf /opt/python/bin/python{version} /usr/bin/python3
        dpkg-trigger --by-package python3-minimal /usr/bin/python3
        dpkg --triggers-only --pending
        ls /opt/weavemesh/lib/packages/dns/__pycache__/zone.cpython-{version.replace(".", "")}.pyc
    """)
    assert json.loads(hosts.host2("weavemesh version --json"))["python"].startswith(f"{version}.")
    assert_hosts_connect(hosts)
    assert_service_runs(hosts)


def add_micromamba(hosts):
    micromamba = shutil.which("micromamba")
    if micromamba is None:
        pytest.skip("needs micromamba, which installs the versions of Python")
    for host in hosts:
        shutil.copy(micromamba, host.path("/usr/local/bin"))
        host("install -D $SSL_CERT_FILE /etc/ssl/certs/ca-certificates.crt")


def assert_hosts_connect(hosts):
    """A second host joins, and two containers talk. All capabilities work with the installed libraries."""
    hosts.follow(INSTALL, "Start the mesh")
    host = hosts.host1
    assert host("ip netns add web; weavemesh attach web").startswith("10.32.0.2\n")
    hosts.host2("ip netns add db; weavemesh attach db; ip netns exec db ping -c1 -w60 10.32.0.2")
    host("weavemesh check")
    host("weavemesh stop; weavemesh up --metrics-addr 127.0.0.1:6782")
    metrics = host.machine.call(lambda: build_opener(ProxyHandler({})).open("http://127.0.0.1:6782/metrics").read())
    assert b"weavemesh_internal_errors_total 0" in metrics
    host("echo 'policies: {closed: {for: any, in: none}}' >/run/policy.yaml; weavemesh policy apply /run/policy.yaml")
    hosts.host2("ip netns exec db ping -c1 -W1 10.32.0.2", status=1)
    host("weavemesh policy delete closed")
    hosts.host2("ip netns exec db ping -c1 -w60 10.32.0.2")
    assert "kind: DaemonSet" in host("weavemesh manifest")
    for host in hosts:
        assert "internal-error" not in host("cat /run/weavemesh/agent.log")


def assert_cni_plugin_works(hosts, options=""):
    installed = re.search(r"installed (\S+/weavemesh)\n", hosts.host2(f"weavemesh cni install {options}"))
    assert installed is not None
    variables = "CNI_COMMAND=ADD CNI_CONTAINERID=wm CNI_NETNS=/run/netns/pod CNI_IFNAME=eth0"
    hosts.host2(f"ip netns add pod; echo '{json.dumps(CNI_CONFIG)}' | {variables} {installed[1]}")
    hosts.host2("ip netns exec pod ping -c1 -w60 10.32.0.2")


def assert_service_runs(hosts):
    """With the restrictions of the unit, under this systemd and this Python."""
    hosts.follow(INSTALL, "Start at boot")
    host = hosts.host2
    pid = json.loads(host("weavemesh status --json || :"))["agent"]["pid"]
    assert host("systemctl show --value -p MainPID weavemesh") == f"{pid}\n"
    host("systemctl is-active weavemesh-guard")
    host("ip netns add late; weavemesh attach late; ip netns exec late ping -c1 -w60 10.32.0.2")
    wait_until(lambda: "all is well" in host("weavemesh status || :"), what="a good status")
