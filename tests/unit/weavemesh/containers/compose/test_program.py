"""An override that Compose rejects is reported before it can block the project."""

import pytest

from tests.toolkit.compose import compose_program
from weavemesh.base.errors import UserError
from weavemesh.containers.compose.program import Compose

pytestmark = pytest.mark.long


def test_compose_checks_the_override_together_with_the_project(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(compose_program().parent))
    (main := tmp_path / "compose.yaml").write_text("services: {web: {image: box}}")
    program = Compose(env_files=())
    program.check([main], "services: {web: {dns: 192.0.2.1}}", name="shop")
    with pytest.raises(UserError, match=r"with the override.*absent"):
        program.check([main], "services: {web: {networks: [absent]}}", name="shop")
