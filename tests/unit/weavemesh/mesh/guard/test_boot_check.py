"""The advice for a boot without the guard works on this installation, and the guide's installations need none."""

import re

import pytest

from tests.unit.weavemesh.program import PROJECT
from weavemesh.mesh.guard import boot_check, loader_file


@pytest.mark.parametrize("has_loader", [True, False])
async def test_a_compiler_is_advised_if_the_unit_cannot_be_installed_without_one(tmp_path, monkeypatch, has_loader):
    loader = tmp_path / "loader"
    if has_loader:
        loader.touch()
    monkeypatch.setattr(loader_file, "PATHS", (loader,))
    monkeypatch.setattr(boot_check.shutil, "which", str)
    monkeypatch.setattr(boot_check.systemd, "service_of", lambda _: "weavemesh.service")
    monkeypatch.setattr(boot_check.systemd.Unit, "named", lambda _: None)
    check = boot_check.BootCheck(tmp_path, follows_boot=True, has_table=False)
    (problem,), (note,) = await check.problems(), check.notes
    assert ["install gcc" in advice for advice in (problem.remedy, note)] == 2 * [not has_loader]
    assert ("unmask" in problem.remedy) == has_loader


def test_each_block_of_the_guide_that_builds_with_pip_installs_a_compiler():
    blocks = re.findall(r"(?s)```\n(.*?)```", (PROJECT / "docs/guides/install.md").read_text())
    building = [block for block in blocks if "pip install" in block and ".whl" not in block]
    assert building and all("gcc libc6-dev" in block for block in building)


@pytest.mark.parametrize(("unit", "codes"), [("weavemesh.service", ["boot-guard-failed"]), ("", [])])
async def test_the_quadlet_reports_a_boot_without_the_guard_but_docker_run_has_none(tmp_path, monkeypatch, unit, codes):
    monkeypatch.setenv("PODMAN_SYSTEMD_UNIT", unit)
    monkeypatch.setattr(boot_check.shutil, "which", lambda _: None)
    check = boot_check.BootCheck(tmp_path, follows_boot=True, has_table=False)
    assert [problem.code for problem in await check.problems()] == codes
