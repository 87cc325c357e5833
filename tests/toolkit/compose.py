"""Runs Docker Compose on machines of the lab, as a user does in a project's directory."""

import os

from tests.toolkit.conda import conda_program
from tests.toolkit.lab import BIN
from tests.toolkit.login import HOME


def compose_program():
    """Return the path of Compose. Debian 12 has only Compose 1, so it comes from conda-forge, once.

    The variable WM_TEST_COMPOSE chooses another version than 2.
    """
    return conda_program("docker-compose", version=os.environ.get("WM_TEST_COMPOSE", "2"), is_static=True)


def install_compose(*machines):
    """Give Docker its plugin. The machines must have been prepared with `tests.toolkit.login.install`."""
    for machine in machines:
        machine.environment["HOME"] = HOME
        machine.run("mkdir", "-p", f"{HOME}/.docker/cli-plugins")
        machine.run("ln", "-s", str(compose_program()), f"{HOME}/.docker/cli-plugins/")


class ComposeProject:
    """The directory of a project on one host."""

    def __init__(self, docker, name, files):
        self.docker, self.name, self._folder = docker, name, f"{HOME}/{name}"
        for file, text in files.items():
            self.write(file, text)

    def write(self, file, text):
        self.docker.machine.write_file(f"{self._folder}/{file}", text)

    def run(self, *command, check=True):
        script = ("sh", "-c", 'cd "$0" && exec "$@"', self._folder)
        return self.docker.machine.run(*script, *command, check=check, timeout_s=300)

    def prepare(self, *words, check=True):
        return self.run(str(BIN / "weavemesh"), "compose", *words, check=check)

    def __call__(self, *words, check=True):
        return self.run("docker", "compose", *words, check=check)

    def services(self):
        """Return the services that have a container on this host."""
        label = "com.docker.compose"
        options = (f"--filter=label={label}.project={self.name}", f'--format={{{{.Label "{label}.service"}}}}')
        return sorted(self.docker("ps", "-a", *options).stdout.split())

    def execute(self, service, *command):
        return self.docker("exec", self("ps", "-q", service).stdout.split()[0], *command, check=False)

    def fetch(self, service, host, *, seconds=10):
        """Return what the web server at this name answers to a service, or an empty text."""
        return self.execute(service, "busybox", "timeout", str(seconds), "busybox", "wget", "-qO-", host).stdout.strip()
