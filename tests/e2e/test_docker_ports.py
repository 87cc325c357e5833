"""Ports that containers of the mesh publish, as seen from everywhere, and from the container itself (hairpin)."""

import pytest

from tests.toolkit.agent import wait_until_well
from tests.toolkit.docker import dockerd

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

FETCH = ("sh", "-c", r"printf 'GET / HTTP/1.0\r\n\r\n' | busybox nc -w10 192.0.2.1 8080")


def test_a_published_port_is_reached_from_everywhere(pair):
    one, other = pair
    with dockerd(one) as docker:
        one.weavemesh("up")
        other.weavemesh("up", "192.0.2.1")
        docker.wait_for_network()
        docker.start("web", "-p", "8080:80")
        docker("exec", "web", "httpd", "-p", "80", "-h", "/www")
        docker.start("neighbour")
        docker.start("bridged", network="bridge")
        wait_until_well(one, other)
        answers = {name: docker("exec", name, *FETCH, check=False) for name in ("web", "neighbour", "bridged")}
        places = (one, other, one.add_pod("near"), other.add_pod("far"))
        answers |= {place.name: place.run(*FETCH, check=False) for place in places}
        assert not {name: answer.stderr for name, answer in answers.items() if "hello" not in answer.stdout}
