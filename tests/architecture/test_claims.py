"""What we claim from the kernel is declared in one module, and no two claims collide."""

import re
from itertools import combinations

from tests.toolkit.lab import PROJECT
from tests.toolkit.nft_evaluator import position
from weavemesh.linux import claims


def place(stage):
    return stage.table.family, stage.device, stage.hook


def test_no_two_marks_share_a_bit():
    lasting = [mark for mark in claims.MARKS if not mark.is_transient]
    assert not [
        (one, other) for one, other in combinations(lasting, 2) if one.kind == other.kind and one.mask & other.mask
    ]


def test_no_mark_outside_its_table_has_a_bit_that_operators_or_kube_proxy_use():
    assert not [mark for mark in claims.MARKS if mark.mask & 0xFFFF and not mark.is_transient]


def test_no_number_is_claimed_twice():
    # The last of the first rules exists only with an overlap, and LAST_RULES only without one.
    for one, other in set(combinations(claims.NUMBERS, 2)) - {(claims.FIRST_RULES, claims.LAST_RULES)}:
        if (one.kind, one.is_in_containers) == (other.kind, other.is_in_containers):
            assert one.value + one.count <= other.value or other.value + other.count <= one.value, (one, other)


def test_exactly_the_stages_without_a_defined_order_are_declared_harmless():
    def is_tie(one, other):
        # A filter chain with the priority of the NAT hook has no order against any `nat` chain.
        is_mixed = (one.type == "nat") != (other.type == "nat")
        return position(one)[0] == position(other)[0] if is_mixed else position(one) == position(other)

    ties = {pair for pair in combinations(claims.STAGES, 2) if place(pair[0]) == place(pair[1]) and is_tie(*pair)}
    assert ties == claims.HARMLESS_TIES.keys()


def test_the_stages_are_declared_in_the_order_in_which_they_run():
    for one, other in combinations(claims.STAGES, 2):
        assert place(one) != place(other) or position(one) <= position(other), (one, other)


def test_no_table_has_a_name_that_begins_with_that_of_another():
    """A guard takes each table that begins with its name for a version of its own."""
    names = sorted(table.name for table in claims.TABLES)
    assert all(name.startswith(claims.PREFIX) for name in names)
    assert not [(one, other) for one, other in combinations(names, 2) if other.startswith(one)]


def test_only_the_declaration_makes_claims():
    """The probes of kernel features are never committed."""
    hook = '"(?:prerouting|input|forward|output|postrouting|ingress|egress)"'
    claim = re.compile(rf"\b(?:Stage|OwnTable)\(|\bChain\([^\n]*\), {hook}|\bhook={hook}")
    paths = (path for path in (PROJECT / "weavemesh").rglob("*.py") if claim.search(path.read_text()))
    assert {path.name for path in paths} == {"claims.py", "kernel_features.py", "ruleset.py"}
