"""There is a warning before a change of the data path replaces the tunnel device."""

import pytest

from weavemesh.linux.wireguard.datapath import data_path_change

pytestmark = [pytest.mark.root, pytest.mark.parametrize("datapath", ["userspace"], indirect=True)]


def warning(host, datapath):
    return host.call_async(lambda: data_path_change(host.interface, datapath))


def test_only_a_change_of_the_data_path_gives_a_warning(ends):
    host = ends[0]
    assert warning(host, "kernel") is None, "there is no device yet"
    host.join()
    assert warning(host, "userspace") is None
    sentence = warning(host, "kernel")
    assert sentence is not None and "from the userspace to the kernel data path" in sentence
    assert warning(host, "auto") is None
