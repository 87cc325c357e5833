"""The tests build a thing once, and never use a stale or unfinished build."""

import shutil
import subprocess

import pytest

from tests.toolkit.cache import built_once
from tests.toolkit.current_image import current_image

BUILD_IMAGE = """
mkdir -p dist; echo >>dist/builds
cat product.py >dist/weavemesh-image-1.tar
echo weavemesh-image-1.tar name id >dist/image-digests.txt
"""


@pytest.fixture(autouse=True)
def _own_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))


def test_a_build_is_repeated_only_for_other_inputs_and_few_are_kept():
    builds = []
    first, second, again = (built_once("thing", builds.append, inputs=[name]) for name in "aba")
    assert first == again != second and len(builds) == 2
    for name in "cdefg":
        assert built_once("thing", builds.append, inputs=[name]).exists()
    assert len(list(first.parent.iterdir())) == 3


def test_an_interrupted_build_leaves_nothing_to_the_next():
    def interrupted(directory):
        (directory / "half").touch()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        built_once("thing", interrupted, inputs=[])
    result = built_once("thing", lambda directory: (directory / "whole").touch(), inputs=[])
    assert [path.name for path in result.iterdir()] == ["whole"]


@pytest.mark.skipif(not shutil.which("git"), reason="needs git")
@pytest.mark.parametrize(
    ("change", "builds"),
    [
        ("echo >docs/page.md; echo >tests/test_new.py", 1),
        ("echo new >product.py", 2),
        ("echo 'print(2)' >scripts/version.py", 2),
        ("touch dist/weavemesh-image-2.tar", 2),
        ("rm dist/weavemesh-image-1.tar", 2),
    ],
)
def test_the_image_is_built_again_if_its_source_or_its_directory_has_changed(tmp_path, change, builds):
    (project := tmp_path / "project").mkdir()
    prepare = """git init -q; mkdir -p deploy/image docs scripts tests; echo old >product.py
        printf 'build\ndist\n' >.gitignore; echo 'print(1)' >scripts/version.py; echo "$0" >deploy/image/build.sh"""
    for script in (prepare, change):
        subprocess.run(["sh", "-ec", script, BUILD_IMAGE], cwd=project, check=True)
        assert current_image(project).read_text() == (project / "product.py").read_text()
    assert len((project / "dist/builds").read_text()) == builds
