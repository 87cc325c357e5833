"""A name in use and missing permissions are reported before anything is changed."""

import sys

import pytest

from weavemesh.base.errors import UserError

pytestmark = pytest.mark.root


@pytest.fixture
def host(ends):
    return ends[0]


def test_the_name_of_another_interface_is_refused(host):
    host.run("ip", "link", "add", host.interface, "type", "veth", "peer", "name", "p")
    with pytest.raises(UserError, match="is a veth, not a WireGuard device; remove wm"):
        host.join()
    host.run("ip", "link", "del", host.interface)


def test_a_missing_permission_is_reported(host):
    program = (
        "import asyncio; from weavemesh.mesh.tunnel.apply import Kernel; from weavemesh.base.errors import UserError\n"
        "try: asyncio.run(Kernel.open(interface='wmk0', datapath='auto'))\n"
        "except UserError as error: print(error)"
    )
    drop = ("setpriv", "--bounding-set=-net_admin", "--inh-caps=-net_admin")
    result = host.run(*drop, sys.executable, "-c", program)
    assert result.stdout.startswith(
        "weavemesh is not permitted to configure networks, which requires CAP_NET_ADMIN; root is restr"
    )
