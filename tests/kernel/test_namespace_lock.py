"""The lock that allows one agent in each network namespace."""

import sys

import pytest

from weavemesh.base.errors import UserError
from weavemesh.linux import namespace_lock

pytestmark = pytest.mark.root


def test_each_namespace_has_one_lock(lab):
    one, other = lab.machine("one"), lab.machine("other")
    with one.call(namespace_lock.take), other.call(namespace_lock.take):
        for attempt in (namespace_lock.take, namespace_lock.refuse_other_agent):
            with pytest.raises(UserError, match="another weavemesh agent"):
                one.call(attempt)
    one.call(namespace_lock.refuse_other_agent)


def test_a_process_without_net_admin_neither_takes_the_lock_nor_fails(lab):
    program = "from weavemesh.linux import namespace_lock as lock\nwith lock.take(): lock.refuse_other_agent()"
    lab.machine("one").run("setpriv", "--bounding-set=-net_admin", sys.executable, "-c", program)
