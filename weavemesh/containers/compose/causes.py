"""The causes of the warnings and refusals of `weavemesh compose`, and their wording. This module does no I/O.

In a large project, one cause affects dozens of services. The checks therefore yield cases, and all cases of a cause
become one sentence.
"""

from collections.abc import Collection, Iterable
from enum import Enum
from typing import Final, NamedTuple

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.containers.compose.override import TRAEFIK_LABEL
from weavemesh.containers.compose.results import ComposeWarning
from weavemesh.containers.description.own_data import REPLICATED_LABEL
from weavemesh.containers.docker import internal_networks
from weavemesh.containers.pods.model import GATEWAY_IPV4

_NAMES_MAX: Final = 3
"""Maximum number of items that a list in a sentence names."""
_DATA_NAMES_MAX: Final = 12
"""The same for data that stays behind, because the user must act on each item."""
_TOGETHER: Final = "run them on one host"
_AS_SERVICES: Final = "make each a service, and wait for it with `depends_on`"
_RECIPE: Final = "docs/guides/docker.md#move-a-service-with-data"
_SINGULAR: Final = {"s": "s", "has": "has", "is": "is", "it": "it", "its": "its", "them": "it"}
_PLURAL: Final = {"s": "", "has": "have", "is": "are", "it": "they", "its": "their", "them": "them"}


class Cause(Enum):
    """The causes with their sentences, the gravest first.

    Lost data comes before open access. Services that do not start follow, then those that miss one another. A sentence
    has the fields of `Case`, and words such as `{has}` that agree with the number of services.
    """

    DATA_LEFT = (
        "{services} leave{s} data on this host, and start{s} without it on another: {places}; "
        f"move it as in {_RECIPE}, then delete it here"
    )
    DATA_UNATTACHED = (
        "{services} may have left data in an anonymous volume that no container uses: {places}; "
        f"move it as in {_RECIPE}, or delete it"
    )
    RUNS_TWICE = "{services} also run{s} on {others}, and each host has its own data"
    STORAGE_SHARED = "{services} cannot share {places} with {others}, because each host has its own"
    NETWORK_MISSING = (
        "this host lacks the external network {places}, so it is unknown whether {services} may reach the outside"
    )
    PRE_START_OPEN = "no policy can select the `pre_start` containers of {services}, because they get no labels"
    CONTAINER_LEFT = (
        "{services} still {has} a container here, which Compose now ignores; `{value}` removes {them} and keeps the "
        "volumes"
    )
    OVERRIDE_SKIPPED = "`docker compose -f` ignores COMPOSE_FILE; omit -f, or use `docker compose {value}`"
    NOT_ISOLATED = (
        "nothing is isolated yet: the whole mesh can connect to all services, until you apply the output of "
        "`weavemesh compose --policies`"
    )
    OUTSIDE_MESH = (
        "{services} {has} `network_mode`, so {it} {is} outside the project's mesh network and its policies; remove "
        "that, or run {them} on the host of the services that {it} need{s}"
    )
    POLICY_MISSING = "there is no policy {places}, so apply the output of `weavemesh compose --policies` again"
    PRE_START = (
        "the `pre_start` containers of {services} get no DNS settings or labels from Compose, so they find no other "
        f"host, and no policy selects them; {_AS_SERVICES}"
    )
    SUBNET_OVERLAPS = "the mesh's range {value} overlaps {places}, so services may not start; choose another subnet"
    INTERFACE_NAME = (
        "{services} may not start, as Docker can give {its} `interface_name` to the mesh; use one like lan0"
    )
    PROFILE_OFF = "{services} start{s} only with `{value}`, or with that in COMPOSE_PROFILES"
    IMAGE_ELSEWHERE = "{services} need{s} the image of {others}; build it here with `docker compose build {value}`"
    NAMESPACE_SHARED = (
        f"{{others}} cannot use a namespace, the volumes or the image of {{services}} from elsewhere; {_TOGETHER}"
    )
    CONTAINER_MISSING = f"{{services}} cannot use the container {{others}} from this host; {_TOGETHER}"
    PROVIDER_ELSEWHERE = f"{{services}} get{{s}} no variables from the `provider` of {{others}}; {_TOGETHER}"
    HOST_NAMESPACE = f"{{services}} no longer share{{s}} {{places}} with {{others}}; {_TOGETHER}"
    NETWORK_LOCAL = (
        "each host has its own network {places}, so {services} cannot reach {others} through it, or be reached; "
        f"{_TOGETHER}, or put both into the mesh, as in docs/guides/docker.md"
    )
    ADDRESS_LOCAL = (
        "this host cannot reach {others} at a fixed address, as in {places}; "
        f"{_TOGETHER}, or use names where they are allowed"
    )
    NAME_LOCAL = "a name with a network resolves only on its own host: {places}; omit the network"
    PORT_LOCAL = f"only another host publishes {{others}}; correct {{places}}, or {_TOGETHER}"
    INTERNAL_DNS = (
        "Docker {value} might not forward DNS queries from internal networks, so {services} might not find all "
        f"services; {internal_networks.REMEDY}"
    )
    DOCKER_RESOLVER = f"the resolver 127.0.0.11 in {{places}} does not find all services; write {GATEWAY_IPV4}"
    ALIAS_AMBIGUOUS = "an alias of several services works only within one host: {places}; use the services' names"
    SUBNET_TRUSTED = "services now connect from {value}, not from the Docker subnet in {places}; trust that range too"
    TRAEFIK_NETWORK = (
        f"Traefik may now choose the mesh address of {{services}}; name {{its}} network in the label {TRAEFIK_LABEL}"
    )
    DOCKER_SOCKET = (
        "Docker shows {services} only the containers of this host, and not {others}; "
        f"if that matters, {_TOGETHER}, or use their names, as in docs/guides/docker.md"
    )
    NO_WAITING = "{services} start{s} without waiting for {others}, so {it} must retry {its} connections{value}"
    DEFAULT_ROUTE = "the default route of {services} may leave eth0; write eth+ in any iptables rule for eth0 there"
    DOMAIN_HIDDEN = (
        "all containers in the mesh resolve the `container_name` {places} to this project; "
        "if it is a public domain, make it an alias"
    )

    @property
    def code(self) -> str:
        return self.name.lower().replace("_", "-")


_REFUSALS: Final = {
    Cause.RUNS_TWICE: (
        "stop {them} there and move the data, name only the other services here, "
        f"or label {{them}} {REPLICATED_LABEL}=true if that is intended"
    ),
    Cause.STORAGE_SHARED: (
        f"{_TOGETHER}, use network storage for files and TCP for sockets, "
        f"or label {{them}} {REPLICATED_LABEL}=true if separate copies are intended"
    ),
    Cause.NETWORK_MISSING: "first run `docker network create {value}`, with --internal if {it} may not",
    Cause.PRE_START_OPEN: _AS_SERVICES,
}
"""The causes that end the command, with their remedies. They would divide data or leave access open unnoticed."""


class Case(NamedTuple):
    """One occurrence of a cause."""

    cause: Cause
    services: Collection[str] = ()
    """The affected services."""
    others: Collection[str] = ()
    """The services, containers or hosts on the other side."""
    places: Collection[str] = ()
    """The volumes, paths, names or settings that the user must look at."""
    values: Collection[str] = ()
    """What the remedy needs, such as the arguments of a command."""


def warnings(cases: Iterable[Case]) -> list[ComposeWarning]:
    """Return one warning for each cause that occurs, the gravest first."""
    by_cause: dict[Cause, list[Case]] = {cause: [] for cause in Cause}
    for case in cases:
        by_cause[case.cause].append(case)
    return [_warning(cause, its_cases) for cause, its_cases in by_cause.items() if its_cases]


def refuse_grave(cases: Collection[Case]) -> None:
    """Raise UserError for the gravest cause that must end the command, if one occurs."""
    for cause, remedy in _REFUSALS.items():
        if its_cases := [case for case in cases if case.cause is cause]:
            merged = _merged(cause, its_cases)
            sentence = _sentence(merged, at_most=_DATA_NAMES_MAX)
            raise UserError(sentence, remedy=_filled(remedy, merged, at_most=_DATA_NAMES_MAX))


def _counted(services: Collection[str], *, at_most: int | None) -> str:
    """Name one service, or count and list several.

    >>> _counted(["web"], at_most=2), _counted(["a", "b", "c"], at_most=2)
    ('web', '3 services (a, b and 1 more)')
    """
    names = _listed(services, at_most=at_most)
    return f"{len(services)} services ({names})" if len(services) > 1 else names


def _merged(cause: Cause, cases: list[Case]) -> Case:
    return Case(
        cause,
        services={service for case in cases for service in case.services},
        others={other for case in cases for other in case.others},
        places={place for case in cases for place in case.places},
        values={value for case in cases for value in case.values},
    )


def _warning(cause: Cause, cases: list[Case]) -> ComposeWarning:
    merged = _merged(cause, cases)
    return ComposeWarning(
        code=cause.code,
        sentence=_sentence(merged, at_most=_DATA_NAMES_MAX if cause is Cause.DATA_LEFT else _NAMES_MAX),
        services=sorted(merged.services),
        details=list(dict.fromkeys(_sentence(case, at_most=None) for case in cases)),
    )


def _sentence(case: Case, *, at_most: int | None) -> str:
    return _filled(case.cause.value, case, at_most=at_most)


def _filled(template: str, case: Case, *, at_most: int | None) -> str:
    return template.format(
        services=_counted(case.services, at_most=at_most),
        others=_listed(case.others, at_most=at_most),
        places=_listed(case.places, at_most=at_most),
        value=_value(case, at_most=at_most),
        **(_PLURAL if len(case.services) > 1 else _SINGULAR),
    )


def _value(case: Case, *, at_most: int | None) -> str:
    """Return the part of a sentence that holds the case's values. A command is never abridged."""
    words = " ".join(sorted(case.values))
    match case.cause:
        case Cause.CONTAINER_LEFT if len(case.values) > _NAMES_MAX:
            return f"docker stop {words} | xargs docker rm"
        case Cause.CONTAINER_LEFT:
            return f"docker stop {words} && docker rm {words}"
        case Cause.NETWORK_MISSING:
            return " && docker network create ".join(sorted(case.places))
        case Cause.PROFILE_OFF:
            return " ".join(f"--profile {profile}" for profile in sorted(case.values))
        case Cause.NO_WAITING if case.values:
            return f"; wait for {_listed(case.values, at_most=at_most)} to finish before you start this host's services"
    return words


def _listed(items: Collection[str], *, at_most: int | None) -> str:
    ordered = sorted(items)
    if at_most is not None and len(ordered) > at_most:
        return abridged(ordered, at_most=at_most)
    if len(ordered) > 1:
        return f"{', '.join(ordered[:-1])} and {ordered[-1]}"
    return "".join(ordered)
