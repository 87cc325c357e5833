"""The init container installs the boot guard where it can, and the agent says so where it cannot."""

import pytest

from weavemesh.kube import boot_unit
from weavemesh.mesh.guard import node_check
from weavemesh.mesh.guard.node_check import UNIT, NodeBootCheck, Report

PATHS = {"bin_dir": "/opt/cni/bin", "conf_dir": "/etc/cni/net.d", "state_dir": "/var/lib/weavemesh"}


def install(root, **paths):
    return boot_unit.install(boot_unit.NodePaths(**PATHS | paths), bin_dir=root, etc=root)


def test_the_uninstaller_removes_all_that_was_installed(tmp_path):
    (tmp_path / "systemd/system/multi-user.target.wants").mkdir(parents=True)
    before = set(tmp_path.rglob("*"))
    first, second = install(tmp_path), install(tmp_path)
    assert (first.failure, first.was_installed, second.failure, second.was_installed) == ("", False, "", True)
    assert len(boot_unit.remove_loader(tmp_path) + boot_unit.remove_units(tmp_path)) == 5
    assert set(tmp_path.rglob("*")) == before


def test_an_obstacle_is_reported_and_a_mask_stays(tmp_path):
    units = tmp_path / "systemd/system"
    assert "is missing" in install(tmp_path).failure and not any(tmp_path.iterdir())
    units.mkdir(parents=True)
    assert "would interpret" in install(tmp_path, conf_dir="/etc/$cni").failure
    (units / "nftables.service.d").touch()
    assert "cannot write" in install(tmp_path).failure
    (units / UNIT).symlink_to("/dev/null")
    assert "masked" in install(tmp_path).failure and (units / UNIT).is_symlink()


def test_the_ports_of_the_api_server_the_registries_and_the_proxy_are_found(tmp_path):
    files = {
        "kubernetes/kubelet.conf": "server: https://[fd00::1]:7443",
        "containerd/config.toml": "# http://www.apache.org/licenses\nendpoint = ['http://localhost:30500']",
        "containerd/certs.d/172.22.0.12:5005/hosts.toml": "",
        "containers/registries.conf": 'location = "registry.example:5006/team"',
        "systemd/system/k3s-agent.service.env": "HTTPS_PROXY=http://user:1234@proxy:3128\nX=https://x:99999",
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert install(tmp_path).ports == (3128, 5005, 5006, 7443)


@pytest.mark.parametrize(
    ("report", "note", "problem"),
    [
        (None, "leaves the boot guard out", ""),
        (Report(has_systemd=False, was_installed=True, failure="read-only"), "no systemd", ""),
        (Report(failure="read-only"), "", "could not be installed (read-only)"),
        (Report(was_installed=True), "", "did not protect this boot"),
        (Report(), "", ""),
    ],
)
async def test_a_missing_guard_is_a_problem_only_where_it_was_expected(tmp_path, report, note, problem):
    check = NodeBootCheck(tmp_path, report=report, follows_boot=True, has_table=False)
    assert [note in text for text in check.notes] == [True] * bool(note)
    assert [problem in one.sentence for one in await check.problems()] == [True] * bool(problem)


def test_an_init_container_that_has_crashed_is_not_taken_for_one_that_is_left_out(tmp_path, monkeypatch):
    monkeypatch.setattr(node_check, "REPORT", tmp_path / "volume/report.json")
    assert node_check.read_report() is None
    node_check.REPORT.parent.mkdir()
    assert "no report" in node_check.read_report().failure
