import asyncio

import pytest

from tests.golden.hosts import HOSTS


@pytest.fixture(scope="session")
def hosts():
    """The three hosts, by the names of their golden files."""
    return {name: asyncio.run(build()) for name, build in HOSTS.items()}
