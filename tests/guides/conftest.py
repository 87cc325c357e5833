"""The hosts of the guides, and the fixture that follows a guide on them."""

import pytest

from tests.guides.elsewhere import is_listed
from tests.guides.guide import Guide
from tests.guides.hosts import connect, docker_with_images
from tests.toolkit.login import install
from tests.toolkit.pages import blocks
from tests.toolkit.systemd import systemd_machine


@pytest.fixture
def hosts(lab):
    """Machines on one switch, whose default route leads to the laptop. No agent runs, and none has a secret."""
    machines = lab.lan("host1", "host2", "host3", "laptop")
    for machine in machines[:-1]:
        machine.ip("route", "add", "default", "via", "192.0.2.4")
    return install({machine: f"192.0.2.{number}" for number, machine in enumerate(machines, start=1)})


@pytest.fixture
def host1(hosts):
    """With a mesh of its own."""
    connect(hosts["host1"])
    return hosts["host1"]


@pytest.fixture
def mesh(hosts):
    """host1 and host2, connected."""
    connect(hosts["host1"], hosts["host2"])
    return hosts["host1"], hosts["host2"]


@pytest.fixture
def dockers(hosts):
    """Docker on host1 and host2. Name it before `mesh`, so that it runs before the agents."""
    with docker_with_images(hosts["host1"]) as one, docker_with_images(hosts["host2"]) as other:
        yield one, other


@pytest.fixture
def service_host(request, guide):
    """A host with systemd and without interfaces, for what the guides do on a host that Getting started has set up."""
    with systemd_machine(request.param) as machine:
        guide.others.append(machine)
        yield machine


@pytest.fixture
def guide(request, lab):
    """The sections that `follows` names."""
    page, headings = request.param
    return Guide([block for heading in headings for block in blocks(page, heading) if not is_listed(block)], lab)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item):
    """A test fails if it leaves out a part of its sections."""
    yield
    if isinstance(guide := getattr(item, "funcargs", {}).get("guide"), Guide):
        guide.assert_finished()
