"""Tests that policy files are parsed as kubectl parses them, and that errors in other files name their cause."""

import json

import pytest
import yaml

from tests.toolkit.policy_shapes import SHAPES, returned
from weavemesh.base.errors import UserError
from weavemesh.policy.formats.files import PolicyFiles
from weavemesh.policy.formats.read import read

TEXT = """\
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: db
spec:
  podSelector:
    matchLabels:
      app: db
  ingress:
    - ports:
        - port: 5432
"""
POLICY = yaml.safe_load(TEXT)
JSON = json.dumps(POLICY)
SERVICE = "apiVersion: v1\nkind: Service\nmetadata: {name: db, annotations: {text: '“{{ x }}”'}}\n"


def files(text):
    collected = PolicyFiles()
    collected.add(text, name="x")
    return collected


def with_metadata(lines):
    return TEXT.replace("  name: db\n", f"  name: db\n{lines}\n")


SAME = {
    "list": yaml.dump({"apiVersion": "v1", "kind": "List", "items": [POLICY], "metadata": {"resourceVersion": ""}}),
    "nested lists": yaml.dump({"kind": "List", "items": [{"kind": "List", "items": [POLICY]}, None]}),
    "empty lists": f"kind: List\nitems:\n---\nkind: NetworkPolicyList\n---\n{TEXT}",
    "array": f"[{JSON}]",
    "json with tabs": json.dumps(POLICY, indent="\t"),
    "json with escapes": JSON.replace("/", "\\/").replace('"name"', '"annotations": {"a": "\\ud83d\\ude00"}, "name"'),
    "json with a point": JSON.replace("5432", "5432.0"),
    "joined json": f'{{"kind": "Service"}}{JSON}\nnull\n{JSON}',
    "json in yaml": f"# a comment\n{json.dumps(POLICY, indent=chr(9))}\n---\n{SERVICE}",
    "empty documents": f"---\n# Source: a.yaml\n---#b\n{TEXT}...\n--- # c\nnull\n---\n",
    "other kinds": f"{SERVICE}---\n{TEXT}---\n{SERVICE}",
    "twice the same": f"{TEXT}---\n{TEXT}",
    "namespace": with_metadata("  namespace: default\n  creationTimestamp: null") + "status: {}\n",
    "dates and tags": with_metadata("  creationTimestamp: 2026-03-02T14:02:11Z\n  labels: {a: !x y, b: =, a: c}"),
    "anchors": with_metadata("  labels: &l {app: x}\n  annotations: &l {app: db}").replace("app: db\n", "<<: *l\n"),
    "merge keys": with_metadata("  labels: &l {app: x}").replace("app: db\n", "<<: [*l]\n      app: db\n"),
    "tabs within lines": TEXT.replace(": ", ":\t").replace("\n", "\t\n\t\n\t# a comment\n"),
    "non-breaking spaces": TEXT.replace(" ", "\xa0").replace("\n", "\u200b\n"),
    "no last line end": TEXT.rstrip(),
    **{f"port {port}": TEXT.replace("5432", port) for port in ("5432.0", "0x1538", "0o12470", "012470", "5_432")},
}


@pytest.mark.parametrize("form", SAME)
def test_the_policy_is_the_same_in_each_form(form):
    assert json.dumps(files(SAME[form]).documents, sort_keys=True) == json.dumps([POLICY], sort_keys=True)


@pytest.mark.parametrize("value", ["2026-03-02", "1:30", "=", "1.10", "no", "007", ""])
def test_a_label_is_the_text_that_was_written(value):
    (document,) = files(TEXT.replace("app: db", f"app: {value}")).documents
    assert document["spec"]["podSelector"]["matchLabels"] == {"app": value}


def test_a_label_in_plain_quotes_can_have_typographic_characters():
    (document,) = files(TEXT.replace("app: db", 'app: "«db»"')).documents
    assert document["spec"]["podSelector"]["matchLabels"] == {"app": "«db»"}


def test_the_name_of_a_rule_is_free_text():
    rule = {"name": "deny “all” but ${HOME}", "action": "Deny", "from": [{"namespaces": {}}]}
    spec = {"tier": "Admin", "priority": 1, "subject": {"namespaces": {}}, "ingress": [rule]}
    policy = {"kind": "ClusterNetworkPolicy", "metadata": {"name": "p"}, "spec": spec}
    assert files(yaml.dump(policy, allow_unicode=True)).documents == [policy]


@pytest.mark.parametrize("dump", [json.dumps, yaml.dump])
def test_a_list_of_the_api_server_has_the_policies_that_were_written(dump):
    names = [name for name, spec in SHAPES.items() if "'namespaceSelector': {'" not in str(spec)]
    collected = files(dump({"kind": "NetworkPolicyList", "items": [returned(name) for name in names]}))
    assert [read(document, is_local=True) for document in collected.documents] == [
        read({"kind": "NetworkPolicy", "metadata": {"name": name}, "spec": SHAPES[name]}, is_local=True)
        for name in names
    ]
    assert "namespace shop" in next(collected.notes())


def test_what_is_skipped_or_surprising_is_noted():
    collected = files(f"{TEXT}---\n{SERVICE}---\nkind: NetworkPolicy\nmetadata: {{name: closed}}")
    assert [document["spec"].get("ingress") for document in collected.documents] == [
        POLICY["spec"]["ingress"],
        None,
    ]
    assert list(collected.notes()) == [
        "skipped objects that are not network policies: 1 Service",
        "x: line 17: NetworkPolicy closed has no `spec`, so it denies all connections to all containers",
    ]


BOMB = "a0: &a0 [x]\n" + "".join(f"a{n + 1}: &a{n + 1} [{f'*a{n},' * 9}]\n" for n in range(9))
REFUSED = {
    "template: line 1 .*helm template": "{{- if .Values.enabled }}\n" + TEXT + "{{- end }}\n",
    "template: line 4 .*helm template": TEXT.replace("name: db", 'name: {{ include "name" . }}'),
    "line 8: .*placeholder.*helm template": TEXT.replace("app: db", 'app: "{{ .Values.app }}"'),
    "line 11: .*placeholder.*envsubst": TEXT.replace("5432", "${PORT}"),
    "kustomization; run `kubectl kustomize": "resources: [a.yaml]",
    "a summary from kubectl.*-o yaml": "NAME   POD-SELECTOR   AGE\ndb     app=db         3d\n",
    "a summary from kubectl": "Name:         db\nNamespace:    shop\nCreated on:   2026\n",
    "comment with / in line 1": f"// a: b: c\n{JSON}",
    "Markdown fence in line 1": "```yaml\npolicies: {}\n```\n",
    "Markdown fence in line 2": '{"policies": {}}\n```\n',
    "Markdown fence in line 3": "Try this\n\n~~~yaml\npolicies: {}\n~~~\n",
    "merge conflict in line 2": "policies:\n<<<<<<< HEAD\n  a: {}\n=======\n>>>>>>> main\n",
    "shell command in line 1": "host1# cat >mesh.yaml <<EOF\npolicies: {}\nEOF\n",
    "shell command in line 2": "policies: {}\nEOF\n",
    "has no network policies": "\n<!DOCTYPE html>\n<html>",
    "line 9: `ingress` has an empty item": f"{TEXT}    -\n",
    "line 12: `policies` is inside a Kubernetes object": TEXT + "policies: {a: {for: any, in: none}}",
    "line 4: `policies` is inside a Kubernetes object": SERVICE + "policies: {a: {for: any, in: none}}",
    "line 1: YAML drops an unquoted ! in `to`": "policies: {a: {for: any, out: [{to: [any, ! 10.0.0.0/8]}]}}",
    "line 3: YAML drops an unquoted ! in `for`": "policies:\n  a:\n    for: !test app=web\n    in: none",
    'without quotes in line 1; write "!10.0.0.0/8"': "policies: {a: {for: any, out: [{to: [any, !10.0.0.0/8]}]}}",
    "tab in line 4": TEXT.replace("  name", "\tname"),
    "line 8: .*character “": TEXT.replace("app: db", "app: “db”"),
    "character “": JSON.replace('"kind"', "“kind”"),
    "line 11: .*character \u2013": TEXT.replace("- port:", "\u2013 port:"),
    "U\\+001B in line 2": TEXT.replace("kind", "\x1b[0mkind"),
    "not valid JSON: .* in line 3": '{\n"kind": "List"\n"items": []}',
    "not valid YAML: .* in line 9": TEXT.replace("  ingress", " ingress"),
    "space after `domain:` in line 5": "policies:\n  a:\n    for: any\n    out:\n    - to: domain: example.com\n",
    "twice in line .*---": TEXT + TEXT.replace("db", "web"),
    "'ingress' is there twice in line 12": TEXT + "  ingress: []\n",
    "line 12: .*`egress` is in the wrong place": TEXT + "egress: []\n",
    "line 11: .*unknown field `prot`": TEXT.replace("port: 5432", "prot: 5432"),
    "line 11: .*port` is too large": TEXT.replace("5432", "70000"),
    "no field `spec`": TEXT.replace("spec", "Spec"),
    "line 1: .*no `kind`": TEXT.replace("kind", "Kind"),
    "kind NetworkPolcy .*not supported": TEXT.replace("NetworkPolicy", "NetworkPolcy"),
    "kind CiliumNetworkPolicy .*not supported": TEXT.replace("NetworkPolicy", "CiliumNetworkPolicy"),
    "of projectcalico.org is not supported": TEXT.replace("networking.k8s.io", "projectcalico.org"),
    "namespaces a and b.*-n NAMESPACE": f"{with_metadata('  namespace: a')}---\n{with_metadata('  namespace: b')}",
    "line 13: another policy is also named db .x, line 1": f"{TEXT}---\n{TEXT.replace('5432', '80')}",
    "aliases expand to more than": BOMB,
    r"\*a has no anchor before it in line 1": "&a [*a]",
    "aliases expand to more than .* line 2": f"a: &a {'a' * 1_000_000}\nb: [{'*a, ' * 200}]",
    "port` is too large; .* 65535": TEXT.replace("5432", "9" * 5000),
    "line 11: 2026-13-45 is not a port": TEXT.replace("5432", "2026-13-45"),
    "nested too deeply|maximum nesting depth": "[" * 5000,
    "nested too deeply": "[" * 1200 + "]" * 1200,
    "too deeply|maximum nesting depth": "- " * 100_000 + "a",
}


@pytest.mark.parametrize("message", REFUSED)
def test_the_error_names_the_cause(message):
    with pytest.raises(UserError, match=message):
        files(REFUSED[message])


def foreign(api_version, kind, spec):
    return f"apiVersion: {api_version}\nkind: {kind}\nmetadata: {{name: other}}\nspec: {spec}\n"


@pytest.mark.parametrize(
    ("api_version", "kind", "spec"),
    [
        ("k8s.ovn.org/v1", "EgressFirewall", "{egress: [{type: Deny, to: {cidrSelector: 0.0.0.0/0}}]}"),
        ("security.istio.io/v1", "AuthorizationPolicy", "{}"),
        ("policy.networking.k8s.io/v1alpha1", "BaselineAdminNetworkPolicy", "{}"),
        ("example.org/v1", "HostFirewall", "{}"),
        ("example.org/v1", "SecurityGroup", "{ingressRules: [{protocol: tcp}]}"),
        ("example.org/v1", "TrafficPermission", "{from: [{default: {action: Deny}}]}"),
    ],
)
def test_an_object_with_the_name_or_shape_of_a_policy_is_refused(api_version, kind, spec):
    with pytest.raises(UserError, match=f"the kind {kind} of .* is not supported"):
        files(f"{TEXT}---\n{foreign(api_version, kind, spec)}")


@pytest.mark.parametrize(
    ("api_version", "kind", "spec"),
    [
        ("networking.k8s.io/v1", "Ingress", "{ingressClassName: nginx, rules: [{host: example.org}]}"),
        ("kyverno.io/v1", "ClusterPolicy", "{rules: [{name: require-labels}]}"),
        ("policy/v1", "PodDisruptionBudget", "{minAvailable: 1}"),
        ("admissionregistration.k8s.io/v1", "ValidatingAdmissionPolicy", "{failurePolicy: Fail}"),
        ("monitoring.coreos.com/v1", "ServiceMonitor", "{endpoints: [{relabelings: [{action: drop}]}]}"),
        ("example.org/v1", "Dashboard", "{ingress: {enabled: true}}"),
    ],
)
def test_an_object_that_restricts_no_traffic_is_skipped(api_version, kind, spec):
    assert list(files(f"{TEXT}---\n{foreign(api_version, kind, spec)}").notes()) == [
        f"skipped objects that are not network policies: 1 {kind}"
    ]
