"""Tests which queries the wildcard names of the mesh file answer, and which keep their public records."""

import dns.rcode
import pytest

from tests.unit.weavemesh.containers.dns.serving import addresses, run_scenario
from weavemesh.containers.dns.signed import SignedDns

DB, LONGER, EXACT, PUBLIC = "10.32.0.10", "172.20.0.2", "172.20.0.3", "192.0.2.80"
SIGNED = SignedDns(
    names={"nas.apps.example.com": (EXACT,), "alias.example.org": ("x.test.apps.example.com",)},
    wildcard_names={
        "*.apps.example.com": ("db",),
        "*.test.apps.example.com": (LONGER,),
        "*.down.example.com": ("missing",),
        "*.sites.mesh.internal": ("db",),
    },
)


def test_an_exact_entry_wins_and_then_the_longest_wildcard(tmp_path):
    async def scenario(client):
        client.set_signed(SIGNED)
        for name, wanted in {
            "Wiki.Apps.example.com": [DB],
            "a.b.c.apps.example.com": [DB],
            "nas.apps.example.com": [EXACT],
            "a.nas.apps.example.com": [DB],
            "test.apps.example.com": [DB],
            "a.test.apps.example.com": [LONGER],
            "alias.example.org": [LONGER],
            "a.b.sites.mesh.internal": [DB],
            "a.down.example.com": [],
        }.items():
            assert addresses(await client.ask(name)) == wanted, name
        assert client.upstream.asked == 0

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize("name", ["apps.example.com", "a.xapps.example.com", r"a\.apps.example.com", "a.b.sites"])
def test_a_name_that_is_not_below_the_domain_stays_public(tmp_path, name):
    async def scenario(client):
        client.set_signed(SIGNED)
        client.upstream.records[f"{name}."] = [f"{name}. 300 IN A {PUBLIC}"]
        assert addresses(await client.ask(name)) == [PUBLIC]

    run_scenario(tmp_path, scenario)


def test_a_member_cannot_take_a_matching_name_in_the_search_domain(tmp_path):
    async def scenario(client):
        client.names.add("a.down.example.com", "10.32.0.66")
        client.set_signed(SIGNED)
        assert addresses(await client.ask("a.down.example.com.mesh.internal")) == []

    run_scenario(tmp_path, scenario)


def test_only_a_longer_domain_under_resolvers_is_exempt():
    resolvers = dict.fromkeys(("example.com", "apps.example.com", "lan.apps.example.com"), ("172.20.0.53",))
    wildcards = dict.fromkeys(("*.apps.example.com", "*.w.lan.apps.example.com"), ("db",))
    signed = SignedDns(wildcard_names=wildcards, resolvers=resolvers).within("mesh.internal")
    assert signed.public_match("a.apps.example.com") == "*.apps.example.com"
    assert signed.public_match("lan.apps.example.com") is signed.public_match("a.lan.apps.example.com") is None
    assert signed.public_match("a.w.lan.apps.example.com") == "*.w.lan.apps.example.com"


def test_a_public_alias_leads_into_the_wildcard(tmp_path):
    async def scenario(client):
        client.set_signed(SIGNED)
        chain = ["www.example.net. 300 IN CNAME a.apps.example.com.", f"a.apps.example.com. 300 IN A {PUBLIC}"]
        client.upstream.records["www.example.net."] = chain
        assert addresses(await client.ask("www.example.net")) == [DB, "a.apps.example.com."]

    run_scenario(tmp_path, scenario)


def test_records_that_lead_to_no_address_stay_public(tmp_path):
    async def scenario(client):
        client.set_signed(SIGNED)
        direct, delegated = "_acme-challenge.apps.example.com.", "_acme-challenge.a.apps.example.com."
        client.upstream.records |= {
            direct: [f'{direct} 300 IN TXT "direct"'],
            delegated: [f"{delegated} 300 IN CNAME acme.example.net.", 'acme.example.net. 300 IN TXT "delegated"'],
            "a.apps.example.com.": ["a.apps.example.com. 300 IN CNAME vps.example.net."],
        }
        assert addresses(await client.ask(direct, "TXT")) == ['"direct"']
        assert addresses(await client.ask(delegated, "TXT")) == ['"delegated"', "acme.example.net."]
        assert "acme.example.net." in addresses(await client.ask(delegated, "CNAME"))
        assert addresses(await client.ask(delegated)) == [DB]
        # A cache would apply an alias, or the lack of a name, to the addresses as well.
        for question in ("a.apps TXT", "a.apps CNAME", "a.apps HTTPS", "b.apps MX", "apps A"):
            name, kind = question.split()
            response = await client.ask(f"{name}.example.com", kind)
            assert (response.rcode(), response.answer) == (dns.rcode.NOERROR, []), question

    run_scenario(tmp_path, scenario)
