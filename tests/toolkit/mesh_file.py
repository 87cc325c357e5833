"""Common steps of tests with a mesh file."""

import json
import shlex

from tests.toolkit.lab import BIN, wait_until

KEY_FILE = "/var/lib/weavemesh-admin/admin.key"
DATABASE = "policies:\n  database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}\n"


def invite(machine, *options):
    """Return the arguments in the line that `weavemesh invite` prints."""
    (line,) = machine.weavemesh("invite", *options).stdout.splitlines()
    program, *arguments = shlex.split(line)
    assert program == "weavemesh"
    return arguments


def found_mesh(first, *others):
    """Create a mesh with an admin key, and invite the other machines."""
    first.weavemesh("up", "--init")
    for machine in others:
        machine.weavemesh(*invite(first))


def apply(machine, text, *options, check=True, answer=""):
    machine.write_file("/run/mesh.yaml", text)
    return machine.run(str(BIN / "weavemesh"), "apply", "/run/mesh.yaml", *options, check=check, stdin=answer)


def anchor_of(machine):
    return machine.weavemesh("admin", "show").stdout.strip()


def policies_of(machine):
    """Return the name and the source of each policy."""
    listed = json.loads(machine.weavemesh("policy", "list", "--json").stdout)
    return sorted((policy["name"], policy["source"]) for policy in listed)


def assert_protected(address, *, web, tool):
    """The database at this address admits the first container, and denies the second."""
    wait_until(lambda: web.reaches(address, 5432, seconds=1), what="the allowed connection")
    assert not tool.reaches(address, 5432, seconds=0.5)
