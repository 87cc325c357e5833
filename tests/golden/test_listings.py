"""The golden files show what the agent tells the kernel on three typical hosts, and hide no change of it."""

import difflib
from contextlib import suppress

import pytest
from msgspec.structs import replace

from tests.golden.hosts import HOSTS, REGENERATE, listing, path_of
from tests.golden.nft_text import rule_text
from weavemesh.linux import claims
from weavemesh.linux.nftables.expressions import Expression

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("name", HOSTS)
def test_the_golden_file_is_current(hosts, name):
    path = path_of(name)
    stored, planned = path.read_text().splitlines(), listing(name, hosts[name]).splitlines()
    if diff := "\n".join(difflib.unified_diff(stored, planned, path.name, "the plans", lineterm="")):
        pytest.fail(f"{diff}\n\nIf you intend this change, run `{REGENERATE}` and commit the files.", pytrace=False)


def test_every_table_is_on_one_of_the_hosts(hosts):
    shown = {table.name for host in hosts.values() for table in host.tables}
    assert shown == {table.name for table in claims.TABLES}


def test_a_change_of_any_attribute_changes_the_text_of_its_rule(hosts):
    for rule, place, context in _expression_of_each_shape(hosts):
        text = rule_text([rule], **context)
        for changed in _variants(rule[place]):
            # A rule that cannot be printed at all hides nothing either.
            other = None
            with suppress(LookupError, AssertionError, ValueError):
                other = rule_text([(*rule[:place], changed, *rule[place + 1 :])], **context)
            assert other != text, changed


def _expression_of_each_shape(hosts):
    """Return a rule and a place in it for each kind of expression, with each kind of neighbours."""
    shapes = {}
    for host in hosts.values():
        for table in host.tables:
            context = {"family": table.family, "interfaces": host.interfaces}
            for parts in (rule for chain in table.chains for rule in chain.rules):
                rule = [expression for part in parts for expression in part]
                kinds = [None, *((step.name, step.attributes.get("KEY"), *step.attributes) for step in rule)]
                shapes |= {tuple(kinds[place : place + 3]): (rule, place, context) for place in range(len(rule))}
    return shapes.values()


def _variants(expression):
    yield Expression("unknown", expression.attributes)
    for name, value in {**expression.attributes, "UNKNOWN": 0}.items():
        yield replace(expression, attributes={**expression.attributes, name: _changed(value)})


def _changed(value):
    match value:
        case int():
            return value + 1
        case str():
            return f"{value}x"
        case bytes():
            return bytes([value[0] ^ 1]) + value[1:]
        case {"attrs": [*others, (name, last)]}:
            return {"attrs": [*others, (name, _changed(last))]}
        case Expression():
            return next(_variants(value))
    return [*value, "UNKNOWN"]
