"""The real Compose reads the project, and its errors are passed on without secrets."""

import pytest

from tests.toolkit.compose import compose_program
from weavemesh.base.errors import UserError
from weavemesh.containers.compose.program import Compose

pytestmark = pytest.mark.long


@pytest.fixture
def program(monkeypatch):
    monkeypatch.setenv("PATH", str(compose_program().parent))
    return Compose(env_files=())


def test_an_invalid_value_is_named_but_not_shown(tmp_path, program):
    (main := tmp_path / "compose.yaml").write_text('services: {web: {image: box, environment: {KEY: "hunter2${1"}}}')
    with pytest.raises(UserError, match=r"environment\.KEY") as caught:
        program.project([main], name="shop")
    assert "hunter2" not in str(caught.value)


def test_mounted_files_are_searched_without_their_comments(tmp_path, program):
    (main := tmp_path / "compose.yaml").write_text("services: {web: {image: box, volumes: [./a:/a, ./b:/b, .:/c]}}")
    (tmp_path / "a").write_text("resolver 127.0.0.11;")
    (tmp_path / "b").write_text("# resolver 127.0.0.11;")
    project = program.project([main], name="shop")
    assert project.mentions(project.services["web"], "127.0.0.11") == [str(tmp_path / "a")]


def test_profiles_come_from_the_env_file_beside_the_project_unless_the_environment_sets_them(
    tmp_path, program, monkeypatch
):
    main = tmp_path / "compose.yaml"
    main.write_text("services: {a: {image: box, profiles: [one]}, b: {image: box, profiles: [two]}}")
    (tmp_path / ".env").write_text("COMPOSE_PROFILES=one\n")

    def enabled():
        project = program.project([main], name="shop")
        return list(filter(project.is_enabled, project.services))

    assert enabled() == ["a"]
    monkeypatch.setenv("COMPOSE_PROFILES", "two")
    assert enabled() == ["b"]


def test_compose_checks_the_override_together_with_the_project(tmp_path, program):
    (main := tmp_path / "compose.yaml").write_text("services: {web: {image: box}}")
    program.check([main], "services: {web: {dns: 192.0.2.1}}", name="shop")
    with pytest.raises(UserError, match=r"with the override.*absent"):
        program.check([main], "services: {web: {networks: [absent]}}", name="shop")
