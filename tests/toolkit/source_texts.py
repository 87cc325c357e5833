"""Yields the texts that a module of the product can print, put together from their parts as far as the source shows."""

import ast
import importlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, product
from pathlib import Path

from tests.toolkit.printed_commands import COMPUTED

_VARIANTS_MAX = 32


def texts_of_module(path: Path) -> Iterator[str]:
    """`path` is relative to the project. Docstrings are left out, except those that are the help of a command."""
    module = importlib.import_module(".".join(path.with_suffix("").parts).removesuffix(".__init__"))
    return texts_of(Path(module.__file__).read_text(), vars(module))


def texts_of(source: str, constants: dict) -> Iterator[str]:
    tree = ast.parse(source)
    for statement in tree.body:
        for definition in statement.body if isinstance(statement, ast.ClassDef) else [statement]:
            yield from _Scope(definition, constants).texts(definition)
        if isinstance(statement, ast.FunctionDef) and statement.decorator_list:
            yield " ".join((ast.get_docstring(statement) or "").split())


class _Scope:
    """A function or another definition, with the values that it assigns to its variables."""

    def __init__(self, definition: ast.AST, constants: dict) -> None:
        self._constants = constants
        self._assigned = defaultdict(list)
        for node in ast.walk(definition):
            match node:
                case ast.Assign(targets=[ast.Name(id=name)]) | ast.NamedExpr(target=ast.Name(id=name)):
                    self._assigned[name].append(node.value)

    def texts(self, node: ast.AST) -> Iterator[str]:
        match node:
            case ast.Expr(value=ast.Constant()):
                return
            case ast.JoinedStr() | ast.Constant(value=str()):
                yield from self._variants(node)
            case ast.BinOp(op=ast.Add()):
                yield from self._variants(node)
        for child in ast.iter_child_nodes(node):
            if not (isinstance(node, ast.JoinedStr) and isinstance(child, ast.Constant)):
                yield from self.texts(child)

    def _variants(self, node: ast.AST, within: Sequence[str] = ()) -> list[str]:
        """Return the texts that an expression can have. `within` has the variables that are being replaced."""
        match node:
            case ast.Constant(value=str(text)):
                return [text]
            case ast.JoinedStr(values=parts):
                return self._joined("", parts, within)
            case ast.BinOp(op=ast.Add()):
                return self._joined("", (node.left, node.right), within)
            case ast.Call(func=ast.Attribute(attr="join", value=glue), args=[ast.List() | ast.Tuple() as words]):
                return self._joined(glue.value if isinstance(glue, ast.Constant) else " ", words.elts, within)
            case (
                ast.FormattedValue(value=part)
                | ast.GeneratorExp(elt=part)
                | ast.Call(func=ast.Attribute(attr="join"), args=[part])
            ):
                return self._variants(part, within)
            case ast.IfExp(body=one, orelse=other):
                return [*self._variants(one, within), *self._variants(other, within)]
            case ast.Name(id=name) if name in self._assigned and name not in within:
                return [text for value in self._assigned[name] for text in self._variants(value, (*within, name))]
            case ast.Name(id=name) if isinstance(self._constants.get(name), str):
                return [self._constants[name]]
        return ["weavemesh" if ast.unparse(node).endswith("program.name") else COMPUTED]

    def _joined(self, glue: str, parts: Iterable[ast.AST], within: Sequence[str]) -> list[str]:
        combinations = product(*(dict.fromkeys(self._variants(part, within)) for part in parts))
        return [glue.join(texts) for texts in islice(combinations, _VARIANTS_MAX)]
