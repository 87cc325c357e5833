"""Parses `--proxy` and reads the proxy password. Errors never quote the option, because it may contain a password."""

import re
from collections.abc import MutableMapping
from pathlib import Path
from typing import Final
from urllib.parse import unquote

from msgspec import Struct

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import join_address, split_address
from weavemesh.base.private_file import read_private

PASSWORD_FILE: Final = Path("/etc/weavemesh/proxy-password")
PASSWORD_VARIABLE: Final = "WEAVEMESH_PROXY_PASSWORD"
PASSWORD_BYTES_MAX: Final = 4096
REJECTION_FILE: Final = "proxy-rejection"
"""File in the run directory that records when the proxy rejected the password."""

_URL: Final = re.compile(r"(?i)(?:(?P<scheme>[a-z0-9]+)://)?(?:(?P<user>.*)@)?(?P<address>[][a-z0-9_.:-]+)/?")
_EXAMPLE: Final = "write it like http://proxy.example.com:3128 or http://USER@proxy.example.com:3128, or none"


class Proxy(Struct, frozen=True):
    """Address and user name of an HTTP proxy. The password is read on demand and is not stored in this object."""

    host: str
    port: int
    user: str | None = None
    password_file: Path = PASSWORD_FILE

    @property
    def address(self) -> str:
        return join_address(self.host, self.port)

    def password(self, environment: MutableMapping[str, str]) -> str | None:
        """Return the proxy password from the environment or else from the password file, or None if no user is set.

        The variable is removed from `environment`, so that child processes do not inherit it. Raises UserError if a
        user is set but no password is found.
        """
        password = environment.pop(PASSWORD_VARIABLE, "")
        if self.user is None:
            return None
        if not password:
            content = read_private(self.password_file, what="the proxy's password", bytes_max=PASSWORD_BYTES_MAX)
            password = user_text.decode(content or b"", what=f"the proxy's password in {self.password_file}")
        if not (password := password.strip("\r\n")):
            raise UserError(
                f"--proxy names the user {self.user}, but there is no password in {self.password_file}",
                remedy=f"write it to that file, which only root may read, or give the agent {PASSWORD_VARIABLE}",
                exit_status=2,
            )
        return password


def parse_proxy(text: str, *, password_file: str | None = None) -> Proxy:
    """Parse `http://[USER@]HOST:PORT`, in which the user name may be percent-encoded.

    Raises UserError if the URL is malformed, contains a password, or has another scheme.
    """
    url = _URL.fullmatch(text)
    if url is None:
        raise UserError("this is not the URL of a proxy", remedy=_EXAMPLE)
    if ":" in (url["user"] or ""):
        remedy = f"leave it out, and write it to {password_file or PASSWORD_FILE} or set {PASSWORD_VARIABLE}"
        raise UserError("a password in the URL would be visible to all users of this host", remedy=remedy)
    if (url["scheme"] or "http").lower() != "http":
        raise UserError("only http:// proxies are supported, not https://", remedy=_EXAMPLE)
    try:
        host, port = split_address(url["address"])
    except ValueError:
        host, port = "", None
    if not host or port is None:
        raise UserError("the proxy needs a host and a port", remedy=_EXAMPLE)
    user = unquote(url["user"] or "")
    if ":" in user or not user.isprintable():
        raise UserError("the user name contains a colon or a control character", remedy=_EXAMPLE)
    return Proxy(host, port, user or None, Path(password_file or PASSWORD_FILE))
