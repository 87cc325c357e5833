"""Writes the golden files."""

import asyncio

from tests.golden import verdicts
from tests.golden.hosts import HOSTS, listing, path_of

for name, build in HOSTS.items():
    path_of(name).write_text(listing(name, asyncio.run(build())))
verdicts.write()
