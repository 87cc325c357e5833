"""Publishes a Podman container's ports with the standard CNI plugin `portmap`, because netavark leaves that to us."""

import asyncio
import logging
import os
from contextlib import suppress
from pathlib import Path
from subprocess import PIPE
from typing import Final

import msgspec

from weavemesh.base.formatting import program_error
from weavemesh.base.logs import Event, log
from weavemesh.containers.cni.request import Request
from weavemesh.containers.cni.result import CniError, ErrorCode

PROGRAMS: Final = tuple(Path(folder, "portmap") for folder in ("/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"))
_NETWORK: Final = "weavemesh"
"""The name under which the rules of all networks are kept, so that shim.c can remove them while no agent runs."""
_REMEDY: Final = (
    "run `apt-get install containernetworking-plugins iptables` (on Fedora and RHEL: "
    "`dnf install containernetworking-plugins iptables-nft`)"
)


class _Failure(msgspec.Struct):
    msg: str


async def add(request: Request, encoded_result: bytes) -> None:
    """Publish the request's ports. `encoded_result` is the CNI result of its ADD. Raises CniError on failure."""
    if reason := await _run("ADD", request, prevResult=msgspec.Raw(encoded_result)):
        raise CniError(ErrorCode.IO_FAILURE, f"the container's ports cannot be published: {reason}", _REMEDY)


async def delete(request: Request) -> None:
    """Remove the request's ports. A failure is only logged, because it must not keep the container connected."""
    if reason := await _run("DEL", request):
        log(logging.WARNING, Event.CONTAINER_FAILED, container=request.container_id, reason=reason)


async def _run(command: str, request: Request, **more: object) -> str | None:
    """Call the plugin, and return the reason if it fails."""
    if (program := next(filter(Path.is_file, PROGRAMS), None)) is None:
        return "this host lacks the CNI plugin portmap"
    environment = {
        "PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin",
        "CNI_COMMAND": command,
        "CNI_CONTAINERID": request.container_id,
        "CNI_NETNS": request.netns,
        "CNI_IFNAME": request.ifname,
        "CNI_PATH": str(program.parent),
    }
    config = {"cniVersion": request.version, "name": _NETWORK, "type": "portmap", **more}
    config["runtimeConfig"] = {"portMappings": request.ports}
    try:
        process = await asyncio.create_subprocess_exec(program, stdin=PIPE, stdout=PIPE, stderr=PIPE, env=environment)
    except OSError as error:
        return f"{program} cannot be run ({error.strerror})"
    try:
        output, errors = await process.communicate(msgspec.json.encode(config))
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if not process.returncode:
        return None
    with suppress(msgspec.DecodeError):
        errors = msgspec.json.decode(output, type=_Failure).msg.encode()
    return f"portmap: {program_error(errors.decode(errors='replace'), status=process.returncode)}"
