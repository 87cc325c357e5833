import pytest

from tests.unit.weavemesh.cli.plain_host import PlainHost


@pytest.fixture
def plain_host(tmp_path, monkeypatch, capsys):
    return PlainHost(tmp_path, monkeypatch, capsys)
