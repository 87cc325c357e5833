"""`why` warns a device with `--internet` that its host's public address is behind a NAT."""

from ipaddress import ip_address
from types import SimpleNamespace

from weavemesh.operations.status.report import SeenStatus
from weavemesh.operations.status.why_device import needs_hairpin

REPORT = SimpleNamespace(router=SimpleNamespace(seen_as=(SeenStatus(peer="other", endpoint="203.0.113.9:6783"),)))
PHONE = SimpleNamespace(name="phone", addresses=("10.32.0.2",), has_internet=True)
AGENT = SimpleNamespace(ask=lambda _: (PHONE,))


def test_only_the_public_address_of_the_nat_needs_hairpinning():
    (warning,) = needs_hairpin(AGENT, REPORT, "phone", ip_address("203.0.113.9"))
    assert warning.startswith("203.0.113.9 is the public address of this host's NAT")
    assert not needs_hairpin(AGENT, REPORT, "phone", ip_address("203.0.113.10"))
    assert not needs_hairpin(AGENT, REPORT, "web", ip_address("203.0.113.9"))
