"""The scripts that install and run weavemesh, where a folder is enough. tests/platforms has whole hosts."""

import fcntl
import os
import re
import shutil
import subprocess

import pytest

from tests.toolkit.lab import PROJECT


def write_program(path, script):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.mark.skipif(not shutil.which("apt-get"), reason="needs apt")
@pytest.mark.parametrize("name", ["install.sh", "packages.sh"])
def test_scripts_wait_for_the_lock_of_apts_lists(tmp_path, name):
    for folder in ("var/lib/apt/lists/partial", "var/cache/apt", "etc/apt/sources.list.d", "etc/apt/apt.conf.d"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "config").write_text(f'Dir "{tmp_path}/";\n')
    functions = (PROJECT / "deploy/release/install.sh").read_text().rstrip().rpartition("\n")[0]
    command = {"install.sh": f"{functions}\napt_update", "packages.sh": f"sh {PROJECT}/scripts/packages.sh wm-no:wm-no"}
    write_program(tmp_path / "bin/id", "echo 0")
    # The pause of the script lasts until the test closes its input.
    write_program(tmp_path / "bin/sleep", "exec cat")
    write_program(tmp_path / "bin/apt-get", f'[ "$1" = install ] || exec {shutil.which("apt-get")} "$@"')
    with open(tmp_path / "var/lib/apt/lists/lock", "w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        with subprocess.Popen(
            ["sh", "-euc", command[name]],
            cwd=tmp_path,
            env=os.environ | {"APT_CONFIG": str(tmp_path / "config"), "PATH": f"{tmp_path}/bin:{os.environ['PATH']}"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        ) as script:
            has_waited = any("waiting for another apt" in line for line in script.stdout)
            lock.close()
            script.stdin.close()
            script.stdout.read()
    assert has_waited
    assert script.returncode == 0


@pytest.mark.parametrize(
    ("sudoers", "is_linked"),
    [
        ("Defaults    secure_path = /sbin:/bin:/usr/sbin:/usr/bin", True),
        ('Defaults\tsecure_path="/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"', False),
        ("# Defaults secure_path = /sbin:/bin", False),
    ],
)
def test_the_command_is_linked_where_sudo_finds_it(tmp_path, sudoers, is_linked):
    (tmp_path / "sudoers").write_text(f"Defaults env_reset\n{sudoers}\n")
    write_program(tmp_path / "opt/bin/weavemesh", "")
    functions = (PROJECT / "deploy/release/install.sh").read_text().rstrip().rpartition("\n")[0]
    script = f"{functions}\nPREFIX=$PWD/opt\nlink_for_sudo . sudoers sudoers.d/*"
    subprocess.run(["sh", "-euc", script], cwd=tmp_path, check=True)
    assert (tmp_path / "weavemesh").exists() == is_linked


def test_other_errors_of_apt_end_the_script_at_once():
    command = ["sh", PROJECT / "scripts/wait-for-apt.sh", "sh", "-c", "echo out; echo 'E: broken' >&2; exit 100"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (100, "out\n", "E: broken\n")


@pytest.mark.parametrize(
    ("with_image", "files", "chosen"),
    [
        (["podman"], [], "podman"),
        (["podman"], ["run/docker.pid"], "podman"),
        (["docker"], [], "docker"),
        (["docker", "podman"], ["run/docker.pid"], "docker"),
        (["docker", "podman"], ["run/docker.pid", "etc/containers/systemd/weavemesh.container"], "podman"),
        ([], [], None),
    ],
)
def test_the_command_of_container_hosts_uses_the_engine_with_the_image(tmp_path, with_image, files, chosen):
    write_program(tmp_path / "bin/id", "echo 0")
    for engine in ("docker", "podman"):
        inspect = "echo sha256:1" if engine in with_image else f"echo 'no image in {engine}' >&2; exit 1"
        write_program(tmp_path / "bin" / engine, f"case $1 in image) {inspect} ;; run) echo {engine} ;; esac")
    (tmp_path / "run").mkdir()
    for name in files:
        write_program(tmp_path / name, "")
    script = (PROJECT / "deploy/containers/weavemesh-command.sh").read_text()
    script = re.sub(r"(?<=[ =])/(etc|var|run|opt)/", rf"{tmp_path}/\1/", script)
    environment = os.environ | {"PATH": f"{tmp_path}/bin:{os.environ['PATH']}"}
    done = subprocess.run(
        ["sh", "-c", script, "weavemesh"], env=environment, capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout.strip()) == ((0, chosen) if chosen else (1, ""))
    assert chosen or all(f"no image in {engine}" in done.stderr for engine in ("docker", "podman"))


@pytest.mark.parametrize("has_wheel", [False, True])
def test_purge_keeps_what_a_later_installation_uses(tmp_path, has_wheel):
    state = ["etc/weavemesh/secret", "var/lib/weavemesh/identity.key"]
    wheel = ["opt/weavemesh/pyvenv.cfg"] if has_wheel else []
    for name in (*state, *wheel, "etc/apt/sources.list.d/weavemesh.sources"):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).touch()
    script = re.sub(r"(?<![\w*])/", "./", (PROJECT / "deploy/debian/postrm").read_text())
    subprocess.run(["sh", "-c", script, "postrm", "purge"], cwd=tmp_path, check=True)
    left = {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*") if path.is_file()}
    assert left == ({*state, *wheel} if has_wheel else set())


@pytest.mark.skipif(not shutil.which("make"), reason="needs make")
@pytest.mark.parametrize("target", ["install", "demo", "demo-shell", "dist", "deb", "image", "box", "release"])
def test_the_targets_for_users_do_not_set_up_the_tools_of_the_tests(target):
    environment = {"PATH": os.environ["PATH"]}
    commands = subprocess.check_output(["make", "--dry-run", target], cwd=PROJECT, env=environment, text=True)
    assert "scripts/setup" not in commands
    assert ".venv" not in commands
