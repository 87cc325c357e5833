"""A ruleset that was stored under 0.6.0 has our tables with the flag `owner`. It still loads at boot."""

import os
import re

import pytest

from tests.toolkit.agent import wait_until_well
from tests.toolkit.current_nft import nft_of
from tests.toolkit.lab import BIN
from tests.toolkit.policy_stream import PolicyStream

HAS_OWNERSHIP = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2])) >= (6, 9)

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.skipif(not HAS_OWNERSHIP, reason="needs a kernel with table ownership"),
    pytest.mark.parametrize("old_source", ["0.6.0"], indirect=True),
]


@pytest.fixture
def host(pair, old_source):
    """A host that runs the release."""
    machine, _ = pair
    machine.environment["PYTHONPATH"] = str(old_source)
    machine.weavemesh("up")
    return machine


def tables_of(host, nft):
    """List the tables with the nft that has loaded them, because Debian 12's crashes on a newer one's sets."""
    return {line.removeprefix("table ") for line in host.run(*nft, "list tables").stdout.splitlines()}


@pytest.mark.long
@pytest.mark.parametrize("suite", [None, "trixie"])
def test_a_ruleset_that_the_release_has_saved_loads_at_boot(host, suite):
    nft = nft_of(suite) if suite else ["nft"]
    stream = PolicyStream(host)
    host.nft("table inet operator")
    saved = host.run(*nft, "list ruleset").stdout
    assert "flags owner" in saved
    host.weavemesh("down")
    del host.environment["PYTHONPATH"]
    host.weavemesh("up")
    wait_until_well(host)
    wanted = tables_of(host, nft)
    host.weavemesh("stop")

    # The loader knows a boot by the missing file.
    host.nft("flush ruleset")
    host.run("rm", "/run/weavemesh/agent.pid")
    for verb in ("load", "hold"):
        host.run(str(BIN / "weavemesh-guard"), verb)
    host.run(*nft, "--file", "-", stdin=saved)
    host.run(str(BIN / "weavemesh-guard"), "restore")
    assert {"inet operator", "inet weavemesh-guard"} <= tables_of(host, nft)

    host.weavemesh("up")
    wait_until_well(host)
    assert len(tables_of(host, nft)) == len(wanted)
    with stream.checked():
        host.weavemesh("stop")
