"""From the recorded dumps of each ordinary host, the product makes the plans that it made on the real kernel."""

import pytest
import yaml

from tests.hosts.plans import RECORDED, plans
from tests.hosts.recording import ROWS
from tests.unit.weavemesh.fake_kernel import FakeKernel

pytestmark = pytest.mark.quick


@pytest.mark.parametrize("name", ROWS)
def test_the_plans_are_those_of_the_recording(name):
    recording = yaml.safe_load((RECORDED / f"{name}.yaml").read_text())
    remedy = f"if you intend this change, run `python -m tests.hosts.recording {name}` as root"
    assert plans(FakeKernel.recorded(recording)) == recording["plans"], remedy
