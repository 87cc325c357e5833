"""The hosts that the tests of a module share."""

import pytest

from tests.containers.site import running_site


@pytest.fixture(scope="module")
def site(module_lab, tmp_path_factory):
    with running_site(module_lab, tmp_path_factory.mktemp("wm-programs")) as site:
        yield site
