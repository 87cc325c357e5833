"""Tests the severities and causes that codes declare, and how they order and hide problems."""

import subprocess
import sys

from weavemesh.base.problem import Code, Problem, all_codes, by_severity, without_consequences

CAUSE = Code(name="cause", severity="fault", meaning="", cause="", remedy="")
EFFECT = Code(name="effect", severity="fault", meaning="", cause="", remedy="", follows=(CAUSE,))


def test_cause_hides_its_effect_unless_their_subjects_differ():
    cause = CAUSE("it is off", remedy="turn it on", subject="wm0")
    same, other, general = (EFFECT("it is silent", remedy="wait", subject=name) for name in ("wm0", "wm1", ""))
    assert without_consequences([same, other, general, cause, cause]) == (other, cause)
    assert without_consequences([same, general]) == (same, general)
    assert without_consequences([same, CAUSE("all is off", remedy="turn it on")])[0].code == "cause"


def test_codes_that_mean_open_access():
    assert {code.name for code in all_codes() if code.severity == "open"} == {
        *("admin-key-differs", "admin-key-missing", "versions-apart"),
        *("revision-behind", "revision-missing", "revision-overridden"),
        *("policies-outdated", "policy-from-removed"),
        *("admin-policy-ignored", "host-unprotected", "podman-not-followed"),
        *("bridge-unguarded", "domains-bypassed", "egress-bypassed", "kube-proxy-ipvs"),
        *("boot-guard-failed", "node-address-skipped", "policy-gate-failed", "route-unsafe"),
        *("firewall-unreadable", "kernel-feature-missing", "leftovers-stay", "nftables-failed"),
        *("docker-defaults-missing", "next-start-fails", "secret-unusable", "state-lost"),
    }


def test_only_open_access_hides_open_access():
    causes = {cause.severity for code in all_codes() if code.severity == "open" for cause in code.follows}
    assert causes == {"open"}


def test_unknown_codes_keep_their_place_among_the_faults():
    faults = ["of-a-later-release", "no-tunnel"]
    names = ["udp-blocked", *faults, "sends-too-much", "has-left", "policies-outdated"]
    problems = by_severity(Problem(code=name, sentence="", remedy="") for name in names)
    expected = ["policies-outdated", "has-left", "sends-too-much", *faults, "udp-blocked"]
    assert [problem.code for problem in problems] == expected


def test_codes_are_imported_only_when_there_is_something_to_sort():
    script = """
import sys
from weavemesh.base.problem import by_severity
by_severity(["udp-blocked"], code_of=str)
assert "weavemesh.access.admin.codes" not in sys.modules
assert by_severity(["udp-blocked", "no-tunnel", "admin-key-missing"], code_of=str)[0] == "admin-key-missing"
"""
    subprocess.run([sys.executable, "-c", script], check=True)
