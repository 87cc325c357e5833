"""Finds the few selectors that could match a pod, without testing all of them. This module does no I/O."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Generic, Protocol, TypeVar

from weavemesh.policy.memo import memoized
from weavemesh.policy.selector import Selector


class PodSelector(Protocol):
    """The fields of `weavemesh.policy.model.Pods`, whose module imports this one."""

    @property
    def pods(self) -> Selector: ...

    @property
    def namespace(self) -> str | None: ...

    @property
    def namespaces(self) -> Selector: ...


S = TypeVar("S", bound=PodSelector)
T = TypeVar("T")

_Label = tuple[bool, str, str | None]
"""Whether a label belongs to the pod's namespace, its key, and its value (None for any value)."""


class SelectorIndex(Generic[S, T]):
    """Indexes each selector by its namespace, and by the rarest label that it requires."""

    def __init__(self, values: Mapping[S, T], *, earlier: "SelectorIndex[S, T] | None" = None) -> None:
        """The selectors that an `earlier` index has stay under their labels, because choosing those takes longest."""
        before = earlier._labels if earlier else {}
        self._uses: Counter[_Label] = earlier._uses.copy() if earlier else Counter()
        """The number of selectors that each label can satisfy."""
        self._uses -= _uses_by(before.keys() - values.keys())
        self._uses += _uses_by(values.keys() - before.keys())
        self._labels: Mapping[S, tuple[_Label | None, ...]] = memoized(self._rarest, values, before=before)
        self._index: dict[str | None, dict[_Label | None, list[tuple[S, T]]]] = {}
        """The outer key is None for selectors of all namespaces, and the inner one for those that require no label."""
        for item, labels in zip(values.items(), self._labels.values(), strict=True):
            by_label = self._index.setdefault(item[0].namespace, {})
            for label in labels:
                by_label.setdefault(label, []).append(item)

    def _rarest(self, selector: S) -> tuple[_Label | None, ...]:
        rarest = min(_required(selector), key=lambda labels: sum(map(self._uses.__getitem__, labels)), default=None)
        return (None,) if rarest is None else tuple(rarest)

    def candidates(
        self, labels: Mapping[str, str], *, namespace: str, namespace_labels: Mapping[str, str]
    ) -> list[tuple[S, T]]:
        """Return each selector that could match such a pod, with its value. The caller must still test them."""
        candidates: list[tuple[S, T]] = []
        for scope, of_namespace in ((None, namespace_labels), (namespace, {})):
            if by_label := self._index.get(scope):
                candidates += by_label.get(None, ())
                for is_of_namespace, pairs in ((False, labels), (True, of_namespace)):
                    for key, value in pairs.items():
                        candidates += by_label.get((is_of_namespace, key, value), ())
                        candidates += by_label.get((is_of_namespace, key, None), ())
        return candidates


def _uses_by(selectors: Iterable[PodSelector]) -> Counter[_Label]:
    return Counter(label for selector in selectors for labels in _required(selector) for label in labels)


def _required(selector: PodSelector) -> Iterator[set[_Label]]:
    """For each `In` or `Exists` requirement, yield the labels that satisfy it. A pod needs one from each set."""
    parts = {False: selector.pods} | ({True: selector.namespaces} if selector.namespace is None else {})
    for is_of_namespace, part in parts.items():
        for requirement in part.requirements:
            if requirement.operator == "In":
                yield {(is_of_namespace, requirement.key, value) for value in requirement.values}
            elif requirement.operator == "Exists":
                yield {(is_of_namespace, requirement.key, None)}
