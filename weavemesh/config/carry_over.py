"""Decides what becomes of the options of the last start and of the invitation. This module does no I/O.

`weavemesh.config.kept` reads and writes them, and `weavemesh.config.resolution` merges them with the other sources.
"""

import shlex
from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace

from weavemesh.config.options import KEPT, LastStart, Options, merge
from weavemesh.config.resolution import Resolved, Source

_OUTLAST_A_START: Final = KEPT | {"admin"}
"""Options that stay in effect although they are not given again. A trusted admin key is stored separately."""
_RECOVERED: Final = frozenset(("policy_from", "dns_domain"))
"""Options of a lost invitation that are taken from the last start instead. Without --policy-from, the containers would
be open until the operator has dealt with the loss.
"""


def invited_in_effect(saved: Options, *, last: LastStart | None, is_lost: bool) -> Options:
    """Return the `saved` options of the invitation, each with the value of the last agent that became ready.

    `is_lost` is True if a damaged file with such options was set aside.
    """
    if last is None or last.succeeded is None:
        return saved
    if is_lost and not saved.given():
        return last.succeeded.only(_RECOVERED).without(last.unset or ())
    return merge(last.succeeded.only(saved.given()), saved)


def with_unset(last: LastStart, names: Collection[str]) -> LastStart:
    """Return the record of the last start, from which the next start keeps none of these options."""
    earlier = last.unset or ()
    return replace(last, unset=tuple(sorted({*earlier, *names})))


def unchanged(last: LastStart, *, stored: Options) -> Options:
    """Return the options of the last start that `weavemesh set` has neither `stored` nor removed."""
    return last.options.without(last.unset or ()).without(stored.given())


def lapsing(earlier: Options, *, set_again: Iterable[str]) -> Options:
    """Return the `earlier` options that end with the next start, which has values for the names in `set_again`."""
    return earlier.without(_OUTLAST_A_START).without(set_again)


def notes(resolved: Resolved, *, earlier: Options) -> list[str]:
    """Say which options a start has without being given them, and which `earlier` options it drops."""
    sentences = []
    kept = resolved.options_from(Source.KEPT)
    if kept.given():
        sentences.append(f"kept from the last start: {shlex.join(kept.arguments())}")
    invited = resolved.options_from(Source.INVITATION)
    if invited.given():
        sentences.append(f"kept from the invitation, until `set --unset` removes it: {shlex.join(invited.arguments())}")
    dropped = lapsing(earlier, set_again=resolved.settings).arguments()
    if dropped:
        sentences.append(f"not given again, so no longer in effect: {shlex.join(dropped)}")
    return sentences
