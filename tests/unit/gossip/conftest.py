import pytest

from tests.unit.gossip.transcript import Conversation


@pytest.fixture
def conversation():
    """A conversation with a new Mesh that has no links and no targets."""
    return Conversation()
