"""Divides a run of tests into shards, which separate runs of pytest execute at the same time."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path


def files_of_shard(files: Sequence[Path], number: int, count: int) -> set[Path]:
    """The files of shard `number`, from 1 to `count`. `files` names the file of each test.

    A file is never split, because its tests may share machines. Each directory is divided separately, because tests
    in different directories differ widely in their duration.
    """
    tests: Counter[tuple[Path, int]] = Counter()
    chosen = set()
    for file, size in Counter(sorted(files)).most_common():
        shard = min(range(1, count + 1), key=lambda shard: tests[file.parent, shard])
        tests[file.parent, shard] += size
        if shard == number:
            chosen.add(file)
    return chosen
