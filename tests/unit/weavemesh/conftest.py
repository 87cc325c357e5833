from contextlib import nullcontext

import pytest


@pytest.fixture(autouse=True)
def kernel_with_all_features(monkeypatch):
    """Probing the kernel needs root, and would make the results depend on the machine."""
    monkeypatch.setattr("weavemesh.linux.nftables.kernel_features.missing", tuple)


@pytest.fixture(autouse=True)
def no_namespace_lock(monkeypatch):
    """These tests share the machine's network namespace with each other, and perhaps with a real agent."""
    monkeypatch.setattr("weavemesh.linux.namespace_lock.take", nullcontext)
    monkeypatch.setattr("weavemesh.linux.namespace_lock.refuse_other_agent", lambda: None)
