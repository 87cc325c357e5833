"""Tests for the cached state of the cluster."""

import pytest

from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory, seal
from weavemesh.kube.cluster_cache import ClusterCache, load_cache

CACHE = ClusterCache(cluster="c", founder="n1", targets=("10.0.0.2",), advertised=("198.51.100.1",))


def test_a_saved_cache_can_be_loaded(tmp_path):
    with StateDirectory.open(tmp_path) as folder:
        assert load_cache(folder) is None
        CACHE.save(tmp_path)
        assert load_cache(folder) == CACHE
    assert (tmp_path / "kubernetes").stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("content", [seal(b"{}"), seal(b"\xff")])
def test_a_cache_of_a_newer_release_is_an_error(tmp_path, content):
    with StateDirectory.open(tmp_path) as folder:
        (tmp_path / "kubernetes").touch(mode=0o600)
        (tmp_path / "kubernetes").write_bytes(content)
        with pytest.raises(UserError, match="kubernetes"):
            load_cache(folder)
