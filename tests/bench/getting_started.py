"""Measures the time from two fresh hosts with Debian 13 to the first ping between their containers.

Usage: python -m tests.bench.getting_started, as root. It runs the commands of docs/getting-started.md, and installs on
one host after the other. Goal: under three minutes. Much of the time depends on the way to the packages.
"""

import tempfile
import time
from pathlib import Path

from tests.platforms.debian import boot, copy_project, make_root
from tests.toolkit.pages import blocks

PAGE = "docs/getting-started.md"


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="wm") as folder:
        root = make_root(13, Path(folder, "root"), project=copy_project(Path(folder, "project")))
        with boot(root, place="disk") as hosts:
            began = time.monotonic()
            for host in hosts:
                host(blocks(PAGE, "Install")[0].text, online=True)
                print(f"{time.monotonic() - began:5.1f} s  installed on {host.machine.name}")
            for heading in ("Connect two hosts", "Connect containers"):
                hosts.follow(PAGE, heading)
                print(f"{time.monotonic() - began:5.1f} s  {heading}")


if __name__ == "__main__":
    main()
