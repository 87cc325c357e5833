"""Tables are written to a real kernel completely or not at all, and tables of other programs stay unchanged."""

import pytest

from weavemesh.linux.nftables import ruleset as nftables
from weavemesh.linux.nftables.frames import mark_vmap
from weavemesh.linux.nftables.rules import ACCEPT, INET_SERVICE, MARK, VERDICT, Chain, Map, Table, comment, goto, jump
from weavemesh.linux.nftables.ruleset import NftablesError

pytestmark = pytest.mark.root

NAME = "weavemesh-test"
ONE = Table(NAME, (Chain("one", ((ACCEPT,),), "forward"),))
OTHER = Table(NAME, maps=(Map("ports", (MARK,), INET_SERVICE, {(7,): 80}),))


def test_a_table_replaces_only_the_one_with_its_name(machine):
    machine.nft("add table inet others")
    machine.call_async(lambda: nftables.apply(ONE))
    assert "chain one" in machine.nft("list ruleset")
    machine.call_async(lambda: nftables.apply(OTHER))
    assert "0x00000007 : 80" in machine.nft("list ruleset")
    assert "chain one" not in machine.nft("list ruleset")
    assert machine.nft("list tables") == f"table inet others\ntable inet {NAME}\n"


def test_a_comment_cannot_pretend_to_be_rules(machine):
    table = Table(NAME, (Chain("one", ((ACCEPT, comment('x";drop;#\n')),)),))
    machine.call_async(lambda: nftables.apply(table))
    machine.assert_nft_shows(f'table inet {NAME} {{ chain one {{ accept comment "x?;drop;#?"; }}; }}')


def test_a_refused_table_leaves_the_old_one_unchanged(machine):
    machine.call_async(lambda: nftables.apply(ONE))
    before = machine.nft("list ruleset")
    with pytest.raises(NftablesError, match=r"nftables refuses a rule \(No such file or directory\); check that"):
        machine.call_async(lambda: nftables.apply(Table(NAME, (Chain("one", ((jump("nowhere"),),)),))))
    assert machine.nft("list ruleset") == before


@pytest.mark.parametrize("order", [1, -1])
def test_an_update_can_reverse_a_jump_through_a_map(machine, order):
    """Linux 6.1 would find a loop if the new rules of one chain met the old rules of the other."""
    base = Chain("base", ((jump("rules"),), (jump("passed"),)), "forward")
    verdicts = (Map("passed", (MARK,), VERDICT, {(7,): goto("passed")}),)
    old = (Chain("rules", ((ACCEPT,),)), Chain("passed", ((jump("rules"),),)))
    # The kernel finds a loop only when a further rule leads into it.
    new = (Chain("rules", ((mark_vmap("passed"),),) * 2), Chain("passed", ((ACCEPT,),)))
    before, after = (Table(NAME, (base, *chains[::order]), verdicts) for chains in (old, new))
    machine.call_async(lambda: nftables.apply(before))
    machine.call_async(lambda: nftables.apply(after, before))
    assert "vmap @passed" in machine.nft(f"list chain inet {NAME} rules")
    assert "jump" not in machine.nft(f"list chain inet {NAME} passed")


def test_a_large_map_is_written_and_emptied(machine):
    full = Table(NAME, maps=(Map("ports", (MARK,), INET_SERVICE, {(mark,): 80 for mark in range(3000)}),))
    machine.call_async(lambda: nftables.apply(full))
    assert machine.nft("list ruleset").count(": 80") == 3000
    machine.call_async(lambda: nftables.apply(OTHER, full))
    assert machine.nft("list ruleset").count(": 80") == 1


def test_removal_deletes_only_our_tables_and_returns_their_names(machine):
    machine.nft("add table inet others")
    machine.call_async(lambda: nftables.apply(ONE))
    assert machine.call_async(nftables.remove_all) == [NAME]
    assert machine.call_async(nftables.remove_all) == []
    assert machine.nft("list tables") == "table inet others\n"


def test_a_map_without_counters_has_counted_nothing(machine):
    """Before Linux 5.7, no map has counters."""
    machine.call_async(lambda: nftables.apply(OTHER))
    assert machine.call_async(lambda: nftables.counters(OTHER, "ports")) == {(7,): (0, 0)}
