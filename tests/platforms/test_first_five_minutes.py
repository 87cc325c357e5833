"""The README and getting started, as they are written, on fresh hosts with a clone."""

import pytest

from tests.guides.guide import Guide
from tests.guides.readme import follow_readme
from tests.platforms.debian import COPY, boot, disks, power_on
from tests.toolkit.containerimage import build_root
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME
from tests.toolkit.pages import Clipboard, blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

PAGE = "docs/start/hosts.md"
COMMANDS_MAX = 8
DOCKER = """mkdir /etc/docker; echo '{"storage-driver": "vfs"}' >/etc/docker/daemon.json\n"""
"""The root of a host is an overlay."""
IMAGE = "docker import -c 'CMD trap exit TERM; httpd -f -h /www & wait' /run/image.tar nginx; docker tag nginx alpine"


def test_the_readme_needs_only_make_and_docker(roots, lab):
    installing, *starting = blocks("README.md", "Hosts with Docker")
    guide = Guide([*starting, *blocks("README.md", "Control and inspect the mesh")], lab)
    with boot(roots(13), place="disk") as hosts:
        hosts.install(f"{DOCKER}apt-get update; apt-get install -y --no-install-recommends make docker.io docker-cli")
        for host in hosts:
            # The hosts reach no registry, and their terminals must start in the clone.
            host.path("/run/image.tar").write_bytes(build_root())
            host(f"{IMAGE}; ln -s {COPY} {HOME}")
            guide.others.append(host.machine)
        for command in installing.commands():
            getattr(hosts, command.host)(command.line, online=True)
        follow_readme(guide)


def test_three_hosts_and_two_containers_take_few_commands_and_survive_a_reboot(roots):
    sections = ("Create the mesh", "Connect containers")
    commands = [command for heading in sections for block in blocks(PAGE, heading) for command in block.commands()]
    (install,) = blocks(PAGE, "Install")[0].commands()
    assert len([install, *commands]) <= COMMANDS_MAX
    root, clipboard = roots(13), Clipboard()

    def assert_containers_talk(hosts):
        fetch = commands[-1]
        wait_until(lambda: "hello" in getattr(hosts, fetch.host)(f"{fetch.line} || :"), what="the page of web")
        for host in hosts:
            wait_until(lambda host=host: "2 of 2 other" in host("weavemesh status || :"), what="all tunnels")

    with disks(root, count=3) as folders:
        with power_on(root, folders) as hosts:
            docker = "$(test $(hostname) = host1 || echo docker.io docker-cli iptables nftables)"
            hosts.install(
                f"{DOCKER}apt-get update; apt-get install -y --no-install-recommends make iputils-ping {docker}"
            )
            hosts.install(install.line)
            for host in (hosts.host2, hosts.host3):
                host.path("/run/image.tar").write_bytes(build_root())
                host(IMAGE)
            for command in commands[:-1]:
                printed = getattr(hosts, command.host)(clipboard.paste(command.line))
                assert command.shows(printed), printed
                clipboard.copy(printed)
            assert_containers_talk(hosts)
            for host in hosts:
                assert not host("grep -rl wmi1- /etc/weavemesh /var/lib/weavemesh", status=1)
                assert "wmi1-" not in host("journalctl")
        with power_on(root, folders) as hosts:
            assert_containers_talk(hosts)
