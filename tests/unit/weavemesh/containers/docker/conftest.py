import pytest

from tests.unit.weavemesh.containers.docker.fake_dockerd import FakeDockerd


@pytest.fixture
def dockerd(monkeypatch):
    return FakeDockerd(monkeypatch)
