"""Folders with the part of a release that install.sh reads, on a local web server. They are for this processor only."""

import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from socketserver import ThreadingTCPServer

from tests.platforms.debian import ADDRESSES, Host
from tests.toolkit.cache import built_once, digest_of_files

PAGE_ADDRESS = "https://example.org/weavemesh"
"""Stands for the address of a release in the pages."""
PAGE_KEY = "FINGERPRINT"

PACKAGES = """
apt-get update
apt-get install -y --no-install-recommends python3 wireguard-go iputils-ping {}
rm -r /etc/apt/sources.list /var/lib/apt/lists/*
"""
"""What a host would get from Debian's servers, which the lab does not reach."""

_BUILD = """
"$python" -m build --quiet --no-isolation --outdir "$folder"
sh deploy/debian/build.sh "$folder/apt" "$folder"/*.whl
"""
_SIGN = """
sh deploy/release/installer.sh "$folder" "$url"
sh deploy/debian/repository.sh "$folder/apt" $key
cd "$folder"
find * -type f ! -name SHA256SUMS -exec sha256sum {} + >SHA256SUMS
[ "$key" ] || exec touch UNSIGNED
gpg --armor --export $key >weavemesh.asc
gpg --armor --local-user $key --detach-sign SHA256SUMS
"""


class Publisher:
    """Builds releases from a copy of the project, and serves them."""

    def __init__(self, project: Path, folder: Path, address: str) -> None:
        self._project, self._folder, self.address = project, folder, address
        names = (path.relative_to(project) for path in project.rglob("*") if path.is_file())
        self._source = digest_of_files(project, (name for name in names if ".git" not in name.parts))
        self.key = self.new_key()

    def new_key(self) -> str:
        """The fingerprint of a new key."""
        made = self.run("gpg --batch --yes --status-fd 1 --passphrase '' --quick-generate-key wm ed25519 sign never")
        return made.partition("KEY_CREATED P ")[2].split()[0]

    def publish(
        self, name: str, version: str, *, key: str | None, made_at: int | None = None, url: str | None = None
    ) -> str:
        """Put a release into the folder with this name, in place of what is there. Returns its address.

        `url` is the script's default address, if that is not the returned one.
        """

        def build(output: Path) -> None:
            self.run(_BUILD, folder=str(output), python=sys.executable, WEAVEMESH_BUILD_VERSION=version)

        built = built_once(f"release-{version}", build, inputs=(self._source, _BUILD, sys.version))
        shutil.rmtree(self.path(name), ignore_errors=True)
        shutil.copytree(built, self.path(name))
        address, folder = f"{self.address}/{name}", str(self.path(name))
        self.run(_SIGN, folder=folder, key=key or "", url=url or address, SOURCE_DATE_EPOCH=str(made_at or ""))
        return address

    def path(self, name: str) -> Path:
        return self._folder / "www" / name

    def run(self, script: str, **variables: str) -> str:
        """Run commands in the project, with the publisher's keys."""
        # Under `make test-platforms`, these would make each `make` here print as a part of that one.
        own = {name: value for name, value in os.environ.items() if name not in ("MAKEFLAGS", "MAKELEVEL", "MFLAGS")}
        variables = {**own, "GNUPGHOME": str(self._folder / "gpg"), **variables}
        return subprocess.check_output(["sh", "-ec", script], cwd=self._project, env=variables, text=True)


class _QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def publishing(project: Path, folder: Path) -> Iterator[Publisher]:
    """Its server is on the loopback of the real host, which hosts reach in commands that are online."""
    (folder / "gpg").mkdir(mode=0o700, parents=True, exist_ok=True)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(_QuietHandler, directory=folder / "www")) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield Publisher(project, folder, f"http://127.0.0.1:{server.server_port}")
        finally:
            server.shutdown()
            subprocess.run(["gpgconf", "--homedir", folder / "gpg", "--kill", "all"], check=False)


@contextmanager
def served_in_the_lab(host: Host, folder: Path) -> Iterator[str]:
    """Serve a release at the address of a host, for commands that start an agent and so must not be online."""
    name, handler = host.machine.name, partial(_QuietHandler, directory=folder)
    with host.machine.call(lambda: ThreadingTCPServer((ADDRESSES[name], 80), handler)) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://{name}"
        finally:
            server.shutdown()
