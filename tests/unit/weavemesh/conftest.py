import pytest


@pytest.fixture(autouse=True)
def kernel_with_all_features(monkeypatch):
    """Probing the kernel needs root, and would make the results depend on the machine."""
    monkeypatch.setattr("weavemesh.linux.nftables.kernel_features.missing", tuple)
