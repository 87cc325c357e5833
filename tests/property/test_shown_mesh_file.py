"""Applying what `apply --show` prints changes nothing."""

import json
from contextlib import suppress

from hypothesis import example, given
from hypothesis import strategies as st

from weavemesh.access.admin.mesh_file import MeshFiles, as_text
from weavemesh.access.admin.revision import Content
from weavemesh.base.errors import UserError

WORDS = ["web", "no", "null", "true", "1e3", "089", "0o17", "0x1f", "1.0", "2024-01-02", "kind", "port", "ports", "end"]
WORDS += ["policies", "items", "any", "none", "x" * 63, f"{'x' * 63}.{'y' * 62}.z"]
TEXTS = ["", "~", "<<", "=", "*a", "&a", "!a", "#a", "a #b", "a: b", "- a", "---", "a\n---#\n\tb\n", " a ", "'", '"']
TEXTS += [
    "[a]",
    "a?",
    "1_0e1",
    "_1",
    "+.5",
    "1:30",
    "\u201ca\u201d",
    "a\xa0",
    "\u200b",
    "\x85",
    "\U0001f600",
    "x " * 6000,
]
words = st.sampled_from(WORDS)
texts = words | st.sampled_from(TEXTS) | st.text(max_size=4)
networks = st.sampled_from(["172.20.0.0/24", "203.0.113.7", "fd00::/64", "2001:db8::", "1:2:3:4:5:6:7:8"])
addresses = st.sampled_from(["172.20.0.53", "fd00::", "FD00::53", "1:2:3:4:5:6:7:8"])


def some(values):
    return st.lists(values, min_size=1, max_size=2)


def table(optional=None, **required):
    return st.fixed_dictionaries(required, optional=optional)


def section(name, keys, values):
    return st.builds(lambda key, value: {name: {key: value}}, keys, values)


def kubernetes(kind, name, spec):
    version = "networking.k8s.io/v1" if kind == "NetworkPolicy" else "policy.networking.k8s.io/v1alpha2"
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def short_rules(key, peers):
    ports = st.sampled_from(["tcp", "udp/53", ["tcp/1-9", "sctp/080"], []])
    return st.sampled_from(["any", "none"]) | some(table({"ports": ports}, **{key: peers | some(peers)}))


selectors = words | st.builds("{}={}".format, words, texts) | st.builds("!{},a in ({}, b)".format, words, texts)
peers = selectors | networks | table({"cluster": some(words), "labels": selectors}, namespace=words)
short_form = table(
    {"out": short_rules("to", peers | st.just("domain:*.example.org"))},
    **{"for": selectors, "in": short_rules("from", peers)},
)
expressions = table(key=texts, operator=st.just("In"), values=some(texts))
pods = table({"matchLabels": st.dictionaries(texts, texts, max_size=2), "matchExpressions": some(expressions)})
ports = some(table(port=words | st.integers(1, 65535)))
rules = table({"from": some(table(podSelector=pods) | table(ipBlock=table(cidr=networks))), "ports": ports})
cluster_spec = table(
    tier=st.just("Admin"),
    priority=st.integers(0, 1000),
    subject=table(pods=table(namespaceSelector=table(), podSelector=pods)),
    egress=some(table(name=texts, action=st.just("Deny"), to=some(table(networks=some(networks))))),
)
documents = st.one_of(
    section("policies", words, short_form),
    st.builds(kubernetes, st.just("NetworkPolicy"), words, table(podSelector=pods, ingress=st.none() | some(rules))),
    st.builds(kubernetes, st.just("ClusterNetworkPolicy"), words, cluster_spec),
    section("routes", networks, some(texts)),
    section("resolvers", words, some(addresses | st.sampled_from(["[fd00::1]:8600", "172.20.0.53:53"]))),
    section("names", words | st.sampled_from(["Grafana.Example.COM.", "*.a.b"]), words | some(addresses)),
)


def applied(text):
    files = MeshFiles()
    files.add(text, name="mesh.yaml")
    return files.content(peers=dict.fromkeys(files.gateway_names(), "a" * 16), before=Content(), mesh=[])


@given(st.lists(documents, min_size=3, max_size=8))
@example([])
@example([{"routes": {"fd00::/64": ["089", "no"]}}])
@example([{"names": {WORDS[-1]: "web"}, "resolvers": {WORDS[-1]: "172.20.0.53"}}])
@example([kubernetes("NetworkPolicy", "a", {"podSelector": {}, "ingress": [{"ports": [{"port": "1e3"}]}]})])
@example([kubernetes("NetworkPolicy", "a", {"podSelector": {"matchLabels": {"port": "089", "end": "_1"}}})])
@example([kubernetes("NetworkPolicy", "a", {"podSelector": {"matchLabels": {"<<": "a"}}})])
def test_the_shown_file_has_the_same_content(documents):
    accepted, content = [], Content()
    for document in documents:
        with suppress(UserError):
            content = applied(json.dumps([*accepted, document]))
            accepted.append(document)
    assert applied(as_text(content)) == content
