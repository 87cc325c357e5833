"""`status` has a note on the published ports that Docker's firewall closes."""

import pytest

from weavemesh.containers.docker.closed_ports import notes_for
from weavemesh.mesh.directory.model import PublishedPort

DOCKERS = ["-P FORWARD DROP", "-N DOCKER-USER", "-A DOCKER -d 172.17.0.2/32 -p tcp -m tcp --dport 80 -j ACCEPT"]
PORTS = PublishedPort("tcp", "0.0.0.0", 8080, 80), PublishedPort("udp", "::", 5000, 6000, 10)


@pytest.mark.parametrize(
    ("rule", "is_closed"),
    [
        ("-A DOCKER-USER -j RETURN", True),
        ("-A FORWARD -j ufw-before-forward", True),
        ("-A DOCKER-USER -p udp -m udp --dport 80 -j ACCEPT", True),
        ("-A DOCKER-USER -p tcp -m tcp --dport 8080 -m conntrack --ctstate DNAT -j ACCEPT", True),
        ("-A DOCKER-USER -p tcp -m tcp --dport 80 -m conntrack --ctstate DNAT -j ACCEPT", False),
        ("-A DOCKER-USER -p tcp -m conntrack --ctstate DNAT --ctorigdstport 8080 -j ACCEPT", False),
        ("-A FORWARD -p tcp -m multiport --dports 22,70:90 -j ACCEPT", False),
        ("-A FORWARD -m conntrack --ctstate RELATED,ESTABLISHED,DNAT -j ACCEPT", False),
        ("-A ufw-before-forward -j ufw-user-forward", False),
    ],
)
def test_a_port_is_named_unless_a_rule_opens_it_or_ufw_decides(rule, is_closed):
    assert ["port 8080/tcp;" in note for note in notes_for(PORTS, 4, [*DOCKERS, rule])] == [True] * is_closed


def test_each_address_family_has_its_own_rule():
    (note,) = notes_for(PORTS, 6, DOCKERS)
    assert "`ip6tables -I DOCKER-USER -p udp -m conntrack --ctstate DNAT --ctorigdstport 5000:5009 -j ACCEPT`" in note
    assert not [*notes_for(PORTS, 6, DOCKERS[1:])]
