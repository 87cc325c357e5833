"""Formats durations, sizes and round-trip times for display, and makes text safe to print.

`--json` output uses plain numbers instead.
"""

import re
from collections.abc import Sequence

_UNITS = (("d", 86400), ("h", 3600), ("min", 60), ("s", 1))

_PROGRAM_ERROR_CHARACTERS_MAX = 400


def duration(seconds: float) -> str:
    """Format a duration with its two largest units. Less than a second is shown as "0 s".

    >>> duration(7.9), duration(132), duration(7200), duration(90061)
    ('7 s', '2 min 12 s', '2 h', '1 d 1 h')
    """
    rest = max(0, int(seconds))
    for index, (unit, size) in enumerate(_UNITS):
        if rest < size:
            continue
        text = f"{rest // size} {unit}"
        if index + 1 == len(_UNITS):
            return text
        small_unit, small_size = _UNITS[index + 1]
        small = rest % size // small_size
        return f"{text} {small} {small_unit}" if small else text
    return "0 s"


def parse_duration(text: str) -> int:
    """Return the seconds of a duration as options take it, or 0 if it is malformed.

    >>> parse_duration("90m"), parse_duration("30d"), parse_duration("30")
    (5400, 2592000, 0)
    """
    match = re.fullmatch(r"([0-9]{1,9})([smhd])", text)
    return int(match[1]) * {unit[0]: size for unit, size in _UNITS}[match[2]] if match else 0


def size(byte_count: int) -> str:
    """Format a byte count with a binary prefix and about three digits.

    >>> size(999), size(1536), size(5 * 1024**3)
    ('999 B', '1.5 KiB', '5.0 GiB')
    """
    if byte_count < 1024:
        return f"{byte_count} B"
    value, unit = byte_count / 1024, "KiB"
    for larger in ("MiB", "GiB", "TiB"):
        if value < 999.5:
            break
        value, unit = value / 1024, larger
    return f"{value:.1f} {unit}" if value < 99.95 else f"{value:.0f} {unit}"


def round_trip(milliseconds: float) -> str:
    """Format a round-trip time with three digits.

    >>> round_trip(0.424), round_trip(12.34), round_trip(250.4)
    ('0.42 ms', '12.3 ms', '250 ms')
    """
    digits = 2 if milliseconds < 9.995 else 1 if milliseconds < 99.95 else 0
    return f"{milliseconds:.{digits}f} ms"


def protocol_and_port(protocol: str, port: int | None) -> str:
    """Format the protocol and port of a connection. `protocol` is a name or a protocol number.

    >>> protocol_and_port("tcp", 80), protocol_and_port("icmp", None), protocol_and_port("89", None)
    ('tcp/80', 'icmp', 'protocol 89')
    """
    if protocol.isdigit():
        return f"protocol {protocol}"
    return protocol if port is None else f"{protocol}/{port}"


def and_more(count: int) -> str:
    """Return the suffix for a list from which `count` items were omitted, or "" if none were.

    >>> "web" + and_more(2), "web" + and_more(0)
    ('web and 2 more', 'web')
    """
    return f" and {count} more" if count > 0 else ""


def abridged(items: Sequence[object], *, at_most: int) -> str:
    """Join the first `at_most` items with commas, and say how many were left out.

    >>> abridged(["a", "b", "c"], at_most=2), abridged(["a", "b"], at_most=2)
    ('a, b and 1 more', 'a, b')
    """
    return ", ".join(map(str, items[:at_most])) + and_more(len(items) - at_most)


def printable(text: str) -> str:
    r"""Escape all characters that a terminal would interpret. Use it for untrusted text, such as a peer's nickname.

    >>> printable("n1\x1b[2J\n")
    'n1\\x1b[2J\\n'
    """
    if text.isprintable():
        return text
    return "".join(letter if letter.isprintable() else ascii(letter)[1:-1] for letter in text)


def program_error(output: str, *, status: int) -> str:
    r"""Summarize a failed program's stderr in one line. Lines are joined, because the first often lacks the reason.

    >>> program_error("# Warning: old tables\niptables-restore: \nline 2: no such chain\nTry `-h' for help.", status=1)
    'iptables-restore: line 2: no such chain'
    >>> program_error("", status=-9)
    'signal 9'
    """
    lines = [line.strip() for line in output.splitlines() if not line.startswith(("# Warning", "Warning", "Try `"))]
    reason = " ".join(filter(None, lines)) or output.strip()
    return printable(reason[:_PROGRAM_ERROR_CHARACTERS_MAX]) or (
        f"signal {-status}" if status < 0 else f"exit status {status}"
    )


def display_name(*, nickname: str | None, name: str, is_unique: bool = False) -> str:
    """Return a peer's display name. It includes the ID, unless the nickname is known to be unique.

    >>> display_name(nickname="host2", name="obpg6rreb64gtleh")
    'host2 (obpg6rreb64gtleh)'
    """
    # Letters of other scripts can imitate another host's nickname.
    if nickname and is_unique and nickname.isascii():
        return nickname
    return f"{nickname} ({name})" if nickname else name
