import pytest

from tests.unit.weavemesh.cli.plain_host import PlainHost


@pytest.fixture
def plain_host(tmp_path, monkeypatch, capsys):
    return PlainHost(tmp_path, monkeypatch, capsys)


@pytest.fixture(params=["by hand", "service"])
def any_host(request, plain_host):
    """A plain host, once without the service and once with it."""
    if request.param == "service":
        plain_host.install_service()
    return plain_host
