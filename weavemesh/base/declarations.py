"""Finds what the packages declare in their modules `requests` and `codes`, so that no list has to name them."""

import importlib
from pathlib import Path
from typing import TypeVar

T = TypeVar("T")


def declared(kind: type[T], *, module: str) -> list[T]:
    """The objects of this class in the module of this name of each package, each once."""
    objects: list[object] = []
    for path in sorted(Path(__file__).parents[1].glob(f"*/{module}.py")):
        objects += vars(importlib.import_module(f"weavemesh.{path.parent.name}.{module}")).values()
    return list(dict.fromkeys(declaration for declaration in objects if isinstance(declaration, kind)))
