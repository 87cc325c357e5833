"""What `apply` says that it closes is closed, and it asks before it closes the way by which its operator has come."""

import json
import sys

import pytest

from tests.toolkit import login
from tests.toolkit.agent import addresses_of
from tests.toolkit.device import bring_up_device
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.mesh_file import KEY_FILE, apply, assert_protected, found_mesh

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

FILE = """\
policies:
  servers: {for: "host:*", in: [{from: [role=admin, "host:*"], ports: tcp/22}]}
  database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}
"""
AT_TERMINAL = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"


def said(result):
    return " ".join((result.stdout + result.stderr).split())


def test_the_preview_of_a_real_mesh(lab):
    one, two, laptop = lab.lan("one", "two", "laptop")
    found_mesh(one, two)
    added = json.loads(one.weavemesh("device", "add", "laptop", "--label=role=admin", "--no-dns", "--json").stdout)
    bring_up_device(laptop, added["config"])
    (web, _), (tool, _) = map(one.add_container, ("web", "tool"))
    _, addresses = two.add_container("db")
    two.apply_policy("policies: {mine: {for: app=db, in: [{from: role=admin}]}}")
    one.apply_policy("policies: {mine: {for: app=tool, out: [{to: 10.32.0.0/12, ports: tcp}]}}")
    text = FILE + "names: {db.example.com: db.two, wiki.example.com: wiki}\n"
    wait_until(lambda: "opens db tcp/5432: from web\n" in apply(one, text, "--dry-run").stdout, what="two's policy")
    applied = apply(one, text)
    assert "opens host:one, host:two tcp/22: from laptop\n" in applied.stdout
    assert "closes host:one, host:two all ports: from db, web\n" in applied.stdout
    assert "closes host:one, host:two tcp: from tool\n" in applied.stdout
    assert applied.stderr.startswith("warning: wiki.example.com has no address") and "db.ex" not in applied.stderr
    for address in addresses:
        assert_protected(address, web=web, tool=tool)

    login.install({one: "192.0.2.1", laptop: "192.0.2.3"})
    laptop.write_file("/run/admin.key", one.run("cat", KEY_FILE).stdout)
    laptop.run("chmod", "600", "/run/admin.key")
    for machine in (one, laptop):
        machine.write_file("/run/typo.yaml", text.replace("role=admin", "role=admni"))
    question = "you are logged in from laptop to host:one at tcp/22, which this closes go on?"
    with login.ssh_server(one, client=laptop):
        for address in addresses_of(one):
            login.admit(one, client=laptop, name=address)
            # Like sudo, this keeps the session's variables from the command.
            remote = f"env -u SSH_CONNECTION {BIN}/weavemesh apply /run/typo.yaml; exit $?"
            refused = laptop.run("ssh", "-tt", address, remote, stdin="no\n", check=False)
            assert refused.returncode == 1 and question in said(refused) and "`role=admin`" in said(refused)

        def from_laptop(host):
            return str(BIN / "weavemesh"), f"--on={host}", "apply", "--key=/run/admin.key", "/run/typo.yaml"

        for host, words in ((addresses_of(one)[0], question), ("one", "this machine is laptop, which would lose ssh")):
            refused = laptop.run(sys.executable, "-c", AT_TERMINAL, *from_laptop(host), stdin="no\n", check=False)
            assert refused.returncode == 1 and words in said(refused)
        assert "warning: this machine is laptop" in said(laptop.run(*from_laptop("one")))
        assert laptop.run("ssh", "-oConnectTimeout=1", addresses_of(one)[0], "true", check=False).returncode

        apply(one, text)
        cut_off = laptop.run(*from_laptop(addresses_of(one)[0]), check=False)
        assert cut_off.returncode == 1 and "has evidently taken effect" in said(cut_off)
        assert "role=admni" in one.weavemesh("apply", "--show").stdout
