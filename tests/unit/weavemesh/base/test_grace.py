"""Tests that conditions become problems after the grace periods that their codes declare."""

from pathlib import Path

import weavemesh
from weavemesh.base.grace import Condition, lasting, problems_after_grace
from weavemesh.base.problem import Code, all_codes

SLOW = Code(name="slow", severity="fault", meaning="", cause="", remedy="", grace_s=30.0)


def reported(**durations_s):
    condition = Condition(code=SLOW, durations_s=durations_s, describe=lambda hosts: SLOW(" ".join(hosts), remedy=""))
    return [problem.sentence for problem in problems_after_grace([condition])]


def test_problem_names_only_the_objects_whose_grace_period_is_over():
    assert reported() == reported(new=29.9) == []
    assert reported(old=3600, new=29.9, due=30) == ["old due"]


def test_definite_problem_is_reported_at_once_and_in_its_place():
    new, old, definite = (SLOW(sentence, remedy="") for sentence in ("new", "old", "definite"))
    findings = [lasting(new, code=SLOW, duration_s=1), lasting(old, code=SLOW, duration_s=31), definite]
    assert problems_after_grace(findings) == [old, definite]


def test_declared_grace_periods():
    assert {code.name: code.grace_s for code in all_codes() if code.grace_s} == {
        "api-server-unreachable": 40,
        "cluster-unconfirmed": 30,
        "container-cut-off": 15,
        "docker-unreachable": 30,
        "labels-unknown": 10,
        "mirror-interrupted": 5,
        "node-address-refused": 30,
        "node-without-agent": 90,
        "owner-unreachable": 10,
        "podman-not-followed": 10,
        "rollout-stopped": 30,
        "target-unreachable": 10,
    }


def test_no_detector_applies_a_grace_period_itself():
    readers = [path.name for path in Path(weavemesh.__file__).parent.rglob("*.py") if ".grace_s" in path.read_text()]
    assert readers == ["grace.py"]
