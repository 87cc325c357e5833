"""The remedies of the reference page on Podman work."""

import pytest

from tests.containers.model import PODMAN, SOURCE
from tests.containers.programs import IMAGE

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

ONE_ADDRESS = "--ip 10.32.1.7 --hostname db --add-host db:10.32.1.7"


def test_a_container_with_its_address_under_its_hostname_prints_only_that_address(site):
    assert ONE_ADDRESS in (SOURCE / "docs/reference/podman.md").read_text()
    podman = site.scene(PODMAN, "near").client.engine
    volumes = (f"--volume={volume}" for volume in site.programs.volumes())
    options = "--network=weavemesh", f"--cgroup-parent=/{podman.machine.cgroup}", *ONE_ADDRESS.split(), *volumes
    assert podman("run", "--rm", *options, IMAGE, "hostname", "-i").stdout == "10.32.1.7\n"
