"""Generates the tables in docs/concepts/packets.md from the declaration of what we claim from the kernel."""

from collections.abc import Iterable
from pathlib import Path

from scripts.generated_parts import replace_part, table
from weavemesh.linux import claims

PACKETS_PAGE = Path(__file__).resolve().parents[1] / "docs" / "concepts" / "packets.md"
OTHERS = "also used by"


def packets_page() -> str:
    """The page, whose prose is written by hand, with new tables below its markers."""
    ip_stages = [stage for stage in claims.STAGES if stage.table.family == "inet"]
    frame_stages = [stage for stage in claims.STAGES if stage not in ip_stages]
    parts = {
        "table of tables": table(("table", "family", "purpose"), map(_table_row, claims.TABLES)),
        "table of stages": _stages(ip_stages),
        "table of stages for frames": _stages(frame_stages),
        "table of marks": table(("mark", "bits", "purpose", OTHERS), map(_mark_row, claims.MARKS)),
        "table of numbers": _numbers(number for number in claims.NUMBERS if not number.is_in_containers),
        "table of numbers in containers": _numbers(number for number in claims.NUMBERS if number.is_in_containers),
    }
    page = PACKETS_PAGE.read_text()
    for name, text in parts.items():
        page = replace_part(page, f"{name} from weavemesh/linux/claims.py", text)
    return page


def _table_row(own: claims.OwnTable) -> tuple[str, ...]:
    return f"`{own.name}`", own.family, own.purpose


def _stages(stages: Iterable[claims.Stage]) -> str:
    return table(("hook", "priority", "table", "chain", "purpose"), map(_stage_row, stages))


def _stage_row(stage: claims.Stage) -> tuple[str, ...]:
    place = stage.device or ("a bridge" if stage.table.family == "bridge" else "")
    hook = f"{stage.hook} of {place}" if place else stage.hook
    priority = f"{stage.priority}, nat" if stage.type == "nat" else str(stage.priority)
    chain = "one for each" if stage.device else f"`{stage.chain}`"
    return hook, priority, f"`{stage.table.name.removeprefix(claims.PREFIX)}`", chain, stage.purpose


def _mark_row(mark: claims.Mark) -> tuple[str, ...]:
    return (
        f"{mark.kind}, briefly" if mark.is_transient else mark.kind,
        f"`{mark.mask:#010x}`",
        mark.purpose,
        mark.others,
    )


def _numbers(numbers: Iterable[claims.Number]) -> str:
    return table(("kind", "number", "purpose", OTHERS), map(_number_row, numbers))


def _number_row(number: claims.Number) -> tuple[str, ...]:
    values = f"{number.value} to {number.value + number.count - 1}" if number.count > 1 else str(number.value)
    return number.kind, values, number.purpose, number.others or "none known"
