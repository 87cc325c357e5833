"""`weavemesh why` says when IPv4 and IPv6 differ, and calls a name denied only if both of its addresses are."""

from weavemesh.operations.status.why_families import compare_obstacles, compare_policies
from weavemesh.policy.requests import Decision, Evaluation

ALLOWED, DENIED = Decision(True, (), "a rule allows it"), Decision(False, (), "no rule allows it")
OPEN, CLOSED = (Evaluation(egress=egress, ingress=ALLOWED, in_mesh=True) for egress in (ALLOWED, DENIED))
ENDS = {4: ("10.32.0.5", "10.32.0.6"), 6: ("fd32::a20:5", "fd32::a20:6")}


def compared(ipv4, ipv6, *, asked=None):
    return compare_policies({4: ipv4, 6: ipv6}, ENDS, asked=asked)


def test_equal_verdicts_need_no_remark():
    assert compared(CLOSED, CLOSED) == (CLOSED, [])


def test_a_name_gets_the_more_open_answer_and_an_address_its_own():
    remark = "this answer holds only for IPv6, from fd32::a20:5 to fd32::a20:6"
    assert compared(CLOSED, OPEN) == (OPEN, [remark, "egress differs over IPv4: no rule allows it"])
    assert compared(OPEN, CLOSED)[0] == OPEN
    evaluation, (_, difference) = compared(CLOSED, OPEN, asked=4)
    assert (evaluation, difference) == (CLOSED, "egress differs over IPv6: a rule allows it")


def test_a_firewall_for_one_family_is_called_so():
    assert compare_obstacles(["a chain drops"], ["a chain drops"]) == ["a chain drops"]
    assert compare_obstacles(["a chain drops"], []) == [
        "over IPv4, a chain drops",
        "that does not stop connections over IPv6",
    ]
