"""The sections of the troubleshooting guide about `--on`."""

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import wait_for_name
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, admit, ssh_server

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]


@follows(
    "docs/guides/other-hosts.md",
    "Over ssh",
    "From a laptop",
    "What ssh needs",
    "Which commands run where",
    "In scripts",
)
def test_other_hosts(guide, mesh, hosts):
    host1, host2 = mesh
    (web, _), (_, (db, _)) = host1.add_container("web"), host2.add_container("db")
    wait_for_name(host1, "db")
    wait_for_name(host2, "web")

    def has_packet():
        return web.answers(db) and "ICMP echo" in host1.run("tcpdump", "-nr", f"{HOME}/db.pcap", check=False).stdout

    with ssh_server(host1, client=hosts["laptop"]), ssh_server(host2, client=host1):
        admit(host2, client=hosts["laptop"])
        guide.run("host2 apply")
        with guide.running("capture"):
            wait_until(has_packet, what="a packet in the file")
        guide.run()
