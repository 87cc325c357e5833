"""`weavemesh up` warns about changed options that can cut hosts off."""

from pathlib import Path

import pytest

from weavemesh.cli.shared.risky_changes import warnings
from weavemesh.config.options import Options

RING_OF_A_MESH = Path(__file__).parents[3] / "released/0.4.0/signed-mesh/branch/state/ring"


@pytest.mark.parametrize(
    ("last", "wanted", "advice"),
    [
        (Options(), Options(port="443"), ["`weavemesh connect HOST:443`"]),
        (Options(targets=("hub",)), Options(targets=("hub",), port="443"), ["--port 6783", "as in hub:6783"]),
        (Options(targets=("hub",)), Options(targets=("hub:6783",), port="443"), ["--port 6783"]),
        (Options(advertise=("192.0.2.1",)), Options(), ["192.0.2.1:6783 is no longer advertised"]),
        (Options(), Options(no_relay=True, no_discovery=True), ["--no-relay", "--no-discovery"]),
        (Options(proxy="proxy:3128"), Options(proxy="none"), ["without the proxy"]),
        (Options(no_relay=True), Options(no_relay=True, port="6783", mtu="1400"), []),
    ],
)
def test_only_a_host_with_peers_is_warned(tmp_path, last, wanted, advice):
    assert not warnings(last, wanted, state_dir=tmp_path)
    (tmp_path / "ring").touch(mode=0o600)
    assert not warnings(last, wanted, state_dir=tmp_path)
    (tmp_path / "ring").write_bytes(RING_OF_A_MESH.read_bytes())
    for words, warning in zip(advice, warnings(last, wanted, state_dir=tmp_path), strict=True):
        assert words in warning
