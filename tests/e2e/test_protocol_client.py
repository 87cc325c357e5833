"""A program that was written from the protocol's page alone verifies the record of a real agent."""

import json
import sys

import pytest

from tests.toolkit import protocol_client
from tests.toolkit.agent import SECRET_FILE

pytestmark = pytest.mark.root


def test_the_page_suffices_to_verify_a_record(lab):
    host = lab.machine("one")
    host.weavemesh("up", "--init")
    printed = host.run(sys.executable, protocol_client.__file__, SECRET_FILE, "127.0.0.1", "6783").stdout
    assert json.loads(printed) == {"name": host.status()["agent"]["name"], "nickname": "one"}
