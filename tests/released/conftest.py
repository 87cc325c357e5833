"""The source of a release."""

import pytest

from tests.released.sources import source_of


@pytest.fixture(scope="session")
def _sources(tmp_path_factory):
    return tmp_path_factory.mktemp("wm-releases")


@pytest.fixture
def old_source(request, _sources):
    """The packages of a release, from the history of this repository. Tests share them, and with them the bytecode."""
    return source_of(request.param, _sources)
