"""Reads the resolvers of the host from resolv.conf(5), however an editor has saved it."""

import secrets
import socket
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from msgspec import Struct

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.types import IPAddress

PATH: Final = "/etc/resolv.conf"
TEST_DOMAIN: Final = "weavemesh-test"


class ResolvConf(Struct, frozen=True):
    """The parts of the file that matter for passing questions on."""

    servers: tuple[IPAddress, ...] = ()
    options: tuple[str, ...] = ()
    failure: str = ""
    """Why the file cannot be read, as the end of a sentence about it."""


def read(path: str = PATH) -> ResolvConf:
    """The content of the file. Lines that are not valid are skipped, as the C library does."""
    try:
        text = user_text.decode(Path(path).read_bytes(), what=path)
    except FileNotFoundError:
        return ResolvConf(failure="is a link to a missing file" if Path(path).is_symlink() else "is missing")
    except OSError as error:
        return ResolvConf(failure=f"cannot be read ({error.strerror})")
    except UserError:
        return ResolvConf(failure="is not text")
    servers: list[IPAddress] = []
    options: list[str] = []
    for line in text.splitlines():
        match line.replace(";", "#").partition("#")[0].split():
            case ["nameserver", address, *_]:
                with suppress(ValueError):
                    servers.append(ip_address(address))
            case ["options", *words]:
                options += words
    return ResolvConf(tuple(servers), tuple(options))


def unknown_name() -> str:
    """A name for tests. No cache has it, and each resolver that works says that it does not exist."""
    return f"{secrets.token_hex(8)}.{TEST_DOMAIN}"


def has_route(servers: Sequence[str]) -> bool:
    """Whether this host has a route to one of the servers. If not, it is offline."""
    for server in servers:
        family = socket.AF_INET6 if ":" in server else socket.AF_INET
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as client:
            client.connect((server, 53))  # sends nothing
            return True
    return False
