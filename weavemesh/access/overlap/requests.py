"""The request with which `weavemesh why` learns of an overlap."""

from typing import Final

from msgspec import Struct

from weavemesh.base.request import Request


class OverlapQuery(Struct, frozen=True):
    address: str


OVERLAP: Final = Request("GET", "/v1/overlap", OverlapQuery, list[str])
"""Returns sentences about what else an address in the mesh's range means on this host."""
