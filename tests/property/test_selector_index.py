"""The index of selectors finds what testing every selector finds, and tests few of them."""

from ipaddress import IPv4Address

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.toolkit.policy_cases import POD_ADDRESSES
from tests.toolkit.policy_clusters import ClusterGenerator
from tests.toolkit.policy_product import entries_of, policies_of
from weavemesh.mesh.directory.model import Description, Entry
from weavemesh.policy.model import Pods, Policies, Policy
from weavemesh.policy.selector import Selector
from weavemesh.policy.selector_index import SelectorIndex


@given(st.randoms(use_true_random=False))
def test_pod_is_selected_by_the_same_policies_in_the_same_order(rng):
    cluster = ClusterGenerator(rng, POD_ADDRESSES).cluster(policies_max=12)
    policies, pods = policies_of(cluster), [*entries_of(cluster).values()]
    label_sets = tuple(pod.labels for pod in rng.sample(pods, 2))
    shared = [replace(pod, description=Description("podman", label_sets=label_sets)) for pod in pods]
    for pod in (*pods, *shared):
        wanted = [policy for policy in policies.policies if policies.selects(policy, pod)]
        assert policies.selecting(pod) == sorted(wanted, key=lambda policy: policy.subject.namespace is not None)


def test_pod_is_tested_only_against_selectors_of_its_rarest_label(monkeypatch):
    subjects = (Pods(Selector.parse(f"a=common,app=app-{number}"), "") for number in range(1000))
    policies = Policies(tuple(Policy(str(number), subject) for number, subject in enumerate(subjects)))
    pod = Entry(IPv4Address("10.32.0.2"), "web", "container", labels={"a": "common", "app": "app-7"})
    tested, matches = [], Pods.matches
    monkeypatch.setattr(Pods, "matches", lambda *arguments: tested.append(arguments) or matches(*arguments))
    assert [policy.name for policy in policies.selecting(pod)] == ["7"]
    assert len(tested) == 1


def test_index_that_grows_selector_by_selector_stays_selective_and_forgets_the_removed():
    selectors = [Pods(Selector.parse(f"a=common,app=app-{number}"), "") for number in range(200)]
    index = None
    for count in range(1, len(selectors) + 1):
        index = SelectorIndex(dict.fromkeys(selectors[:count]), earlier=index)
    assert len(index.candidates({"a": "common", "app": "app-7"}, namespace="", namespace_labels={})) <= 2
    assert not any(vars(SelectorIndex({}, earlier=index)).values())
