"""Tests the short form of policies, which is for hosts without Kubernetes."""

import pytest
import yaml

from weavemesh.policy.formats.fields import PolicyInvalid
from weavemesh.policy.formats.read import read, split
from weavemesh.policy.model import Domains, Network, Pods, PortRange, Resolvers, Rule, ShortFormPolicy
from weavemesh.policy.selector import Selector

DATABASE = """
policies:
  database:
    for: app=db
    in:
      - from: app=web
        ports: tcp/5432
      - from: [198.51.100.0/24, "!198.51.100.7", role=backup]
        ports: [tcp/5000-5999, udp/53, sctp]
  closed:
    for: any
    in: none
    out: any
"""


def policy(**fields):
    (parsed,) = read({"policies": {"x": {"for": "any", **fields}}}, is_local=True)
    return parsed


def containers(labels=""):
    return Pods(Selector.parse(labels), namespace="")


def test_the_short_form_means_the_same_as_a_network_policy():
    database, closed = read(yaml.safe_load(DATABASE), is_local=True)
    assert database == ShortFormPolicy(
        "database",
        containers("app=db"),
        ingress=(
            Rule(peers=(containers("app=web"),), ports=(PortRange("tcp", 5432, 5432),)),
            Rule(
                peers=(containers("role=backup"), Network("198.51.100.0/24", ("198.51.100.7/32",))),
                ports=(PortRange("tcp", 5000, 5999), PortRange("udp", 53, 53), PortRange("sctp")),
            ),
        ),
    )
    assert closed == ShortFormPolicy("closed", containers(), ingress=(), egress=(Rule(),))


def test_each_policy_of_a_document_can_be_kept_by_itself():
    document = yaml.safe_load(DATABASE)
    assert [read(part) for part in split(document)] == [(part,) for part in read(document)]


def test_any_can_have_exceptions():
    parsed = policy(out=[{"to": ["any", "!10.0.0.0/8"]}])
    assert parsed.egress == (Rule(peers=(Network("0.0.0.0/0", ("10.0.0.0/8",)), Network("::/0"))),)


def test_a_domain_brings_its_rule_for_dns():
    parsed = policy(out=[{"to": ["domain:API.example.com.", "app=db", "domain:*.example.org"], "ports": "tcp/443"}])
    assert parsed.egress == (
        Rule(
            peers=(containers("app=db"), Domains(("api.example.com", "*.example.org"))),
            ports=(PortRange("tcp", 443, 443),),
        ),
        Rule(peers=(Resolvers(),), ports=(PortRange("udp", 53, 53), PortRange("tcp", 53, 53))),
    )


def test_a_bare_name_is_a_label():
    assert policy(out=[{"to": "api.example.com"}]).egress == (Rule(peers=(containers("api.example.com"),)),)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({}, "it has no rules; add `in` or `out`"),
        ({"in": None}, "`policies.x.in` is empty; write `in: none`"),
        ({"in": "none", "for": {"app": "db"}}, "`for: app=db`"),
        ({"in": "none", "for": ["app=db", "app=web"]}, '`for: "app in (db, web)"`'),
        ({"in": [{"from": "any", "ports": None}]}, "remove `ports` to allow every port"),
        ({"in": [{"from": "env=prod,!app=tool"}]}, "write `env=prod,app!=tool`"),
        ({"in": "all"}, "`policies.x.in` is 'all'; write any, none or a list of rules"),
        ({"in": [{"from": "any", "ports": 80}]}, "`policies.x.in[0].ports` is a number; write it like tcp/80"),
        ({"in": [{"from": "any", "ports": ["tcp/80", 443]}]}, "ports[1]` is a number; write it like tcp/80"),
        ({"in": False}, "write any, none or a list of rules"),
        ({"in": [{"from": "any", "ports": "tcp/80, tcp/443"}]}, "in brackets"),
        ({"in": [{"from": "any", "ports": "tcp/80", "tcp/443": None}]}, "in brackets"),
        ({"in": [{"from": "10.1.0.0/16, 10.2.0.0/16"}]}, "in brackets"),
        ({"in": [{"from": {"namespace": "shop, blog"}}]}, "in brackets"),
        ({"out": [{"to": "domain:a.example, domain:b.example"}]}, "in brackets"),
        ({"in": [{"from": "any", "ports": "80"}]}, "'80' is not a port; write it like tcp/80, udp/53 or tcp/5000-5999"),
        ({"in": [{"from": "any", "ports": "tcp/9-1"}]}, "'tcp/9-1' is not a port; "),
        ({"in": [{"from": "10.1.2"}]}, "'10.1.2' is not a network; write it like 10.0.0.0/8 or fd00::/8"),
        ({"in": [{"from": "!10.0.0.0/8"}]}, "!10.0.0.0/8 excludes nothing; add the larger network to the same list"),
        ({"in": [{"from": "a b"}]}, "'a b' selects no labels; write it like app=web"),
        ({"in": [{"from": "domain:example.com"}]}, "a domain cannot be the source of a connection; name its networks"),
        ({"out": [{"to": ["any", "!domain:example.com"]}]}, "a domain cannot be excluded; name only the domains"),
        ({"out": [{"to": "domain:db"}]}, "`policies.x.out[0]`: 'db' is not a domain name; write the whole name"),
        ({"out": [{"to": "domain:example.com:443"}]}, "write only the name"),
        ({"out": [{"to": "domain:api.*.com"}]}, "write `*.` only at the start"),
        ({"out": [{"to": "domain:bücher.example"}]}, "write it in Punycode, like xn--bcher-kva.example"),
        ({"out": [{"to": "domain:198.51.100.7"}]}, "write an address without `domain:`"),
        ({"out": [{"to": "*.example.com"}]}, "write domain:*.example.com"),
    ],
)
def test_errors_name_the_remedy(fields, message):
    with pytest.raises(PolicyInvalid) as raised:
        policy(**fields)
    assert message in str(raised.value)


def test_a_policy_for_hosts_is_not_advised_to_add_out():
    with pytest.raises(PolicyInvalid) as raised:
        read({"policies": {"servers": {"for": "host:*"}}}, is_mesh_file=True)
    assert raised.value.remedy == "add `in`"
