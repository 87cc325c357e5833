"""Clients with the real resolvers of musl, glibc and Go, for containers."""

import os
import subprocess
from pathlib import Path

from tests.toolkit.skips import require

_SOURCE = r"""
#include <netdb.h>
#include <stdio.h>

int main(int count, char **words) {
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *found;
    char text[64];
    if (count != 2 || getaddrinfo(words[1], "80", &hints, &found)) return 0;
    for (; found; found = found->ai_next)
        if (!getnameinfo(found->ai_addr, found->ai_addrlen, text, sizeof text, 0, 0, NI_NUMERICHOST)) puts(text);
}
"""
_GO_SOURCE = """
package main

import ("fmt"; "net"; "os")

func main() {
    addresses, _ := net.LookupIP(os.Args[1])
    for _, address := range addresses { fmt.Println(address) }
}
"""
_COMPILERS = {"musl": "musl-gcc", "glibc": "gcc"}
CLIENTS = tuple(f"/clients/{name}" for name in _COMPILERS)
"""Each prints the addresses of its argument, in the order in which programs try them."""


def build_clients(folder: Path) -> str:
    """Compile them. Returns the option of `docker run` that puts them into a container."""
    for name, compiler in _COMPILERS.items():
        command = [compiler, "-static", "-x", "c", "-", "-o", str(folder / name)]
        subprocess.run(command, input=_SOURCE, text=True, capture_output=True, check=True)
    return f"--volume={folder}:/clients:ro"


def build_go_client(folder: Path) -> None:
    """Add /clients/go, which uses Go's own resolver."""
    require("go")
    (folder / "go.go").write_text(_GO_SOURCE)
    environment = {**os.environ, "CGO_ENABLED": "0"}
    subprocess.run(["go", "build", "go.go"], cwd=folder, env=environment, check=True)
