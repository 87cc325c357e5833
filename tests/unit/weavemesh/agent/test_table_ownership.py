"""The kernel keeps the filter tables from a flush, unless that would keep the operator's ruleset from loading."""

import asyncio

import pytest

from weavemesh.agent import table_ownership
from weavemesh.agent.leftovers import KNOWN_TABLES
from weavemesh.agent.table_ownership import TableOwnership, is_kept
from weavemesh.linux.nftables import ownership


@pytest.fixture
def calls(monkeypatch, tmp_path):
    """What the service asks of a kernel that supports ownership. `tmp_path` is the host's root directory."""
    calls = []
    (tmp_path / "etc").mkdir()
    monkeypatch.setattr(table_ownership, "_HOST_ROOT", str(tmp_path))
    monkeypatch.setattr(ownership, "is_supported", lambda: True)
    monkeypatch.setattr(ownership, "claim", lambda selects: calls.append(("claim", selects)))
    monkeypatch.setattr(ownership, "release", lambda selects: calls.append(("release", selects)))
    return calls


async def check_once(service):
    await asyncio.to_thread(service._update)
    return (await service.status())["nftables"]


def test_every_table_is_kept_except_those_that_a_packet_must_not_pass_twice():
    others = {name for name in KNOWN_TABLES if not is_kept(f"weavemesh-{name}")}
    assert others == {"dns", "domains", "fallback", "mirror", "multicast-copies", "multicast-reports", "relay"}
    assert is_kept("weavemesh-policy-b")
    assert not is_kept("policy")


async def test_the_tables_are_owned_only_while_no_saved_ruleset_names_them(calls, tmp_path):
    service = TableOwnership()
    await service.open()
    ruleset = tmp_path / "etc/nftables.conf"
    for text, wanted in (("", "owned"), ("table inet weavemesh-guard {\n}\n", "repaired"), ("\n", "owned")):
        ruleset.write_text(text)
        assert await check_once(service) == wanted
        assert await check_once(service) == wanted
    assert calls == [("claim", is_kept), ("release", is_kept), ("claim", is_kept)]


async def test_a_stopped_agent_owns_nothing_even_if_a_check_was_still_running(calls):
    service = TableOwnership()
    await service.open()
    await service.close()
    assert calls == [("release", is_kept)]
    await check_once(service)
    assert ("claim", is_kept) not in calls


async def test_an_older_kernel_is_not_said_to_keep_the_tables(calls, monkeypatch):
    monkeypatch.setattr(ownership, "is_supported", lambda: False)
    service = TableOwnership()
    await service.open()
    assert await check_once(service) == "repaired"
    await service.close()
    assert calls == []
