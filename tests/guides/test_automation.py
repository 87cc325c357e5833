"""The guide about automation. tests/platforms/test_examples.py runs its examples that install weavemesh."""

import pytest

from tests.toolkit.lab import PROJECT
from tests.toolkit.pages import blocks


@pytest.mark.parametrize(
    ("heading", "file"),
    [("cloud-init", "cloud-init.yaml"), ("Autoscaling", "autoscaling.yaml"), ("Ansible", "ansible/inventory.yaml")],
)
def test_the_page_shows_the_example(heading, file):
    assert blocks("docs/guides/automation.md", heading)[0].text == (PROJECT / "deploy/examples" / file).read_text()
