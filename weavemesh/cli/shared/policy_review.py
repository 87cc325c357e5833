"""Refuses the policies that would leave access open by mistake, for `weavemesh apply` and `weavemesh policy apply`.

The command checks this, and not the agent, so that it also holds for an agent of the previous release.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DEFAULT_DNS_DOMAIN
from weavemesh.base.problem import Problem
from weavemesh.base.request import Nothing
from weavemesh.cli.shared.inventory import ask_inventory, mesh_networks
from weavemesh.mesh.directory.names import host_names, relative
from weavemesh.mesh.directory.requests import ALIASES, AliasesQuery, ask_names
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS, LocalStatus
from weavemesh.policy import codes
from weavemesh.policy.bare_words import KnownNames, Mistake
from weavemesh.policy.family_gaps import family_gaps
from weavemesh.policy.formats.files import PolicyFiles
from weavemesh.policy.formats.read import Written, display_name, read
from weavemesh.policy.ineffective import ineffective_rules
from weavemesh.policy.label_values import NAME_KEYS, policy_conditions
from weavemesh.policy.mistakes import mistakes, needs_names, words_of
from weavemesh.policy.preview.unmatched import unmatched
from weavemesh.policy.requests import POLICIES
from weavemesh.policy.selector import Requirement


def review(
    files: PolicyFiles,
    agent: ApiClient,
    *,
    report: StatusReport | LocalStatus,
    signed_names: Collection[str] = (),
    signed_before: Mapping[str, Mapping[str, Any]] | None = None,
) -> list[Problem]:
    """Return the warnings about the policies in `files`. Raises UserError for the first mistake.

    `signed_names` are the keys of `names` in the same mesh file, and `signed_before` are the applied policies.
    """
    policies = files.policies
    known = _known_names(agent, policies, report=report, signed_names=signed_names)
    mesh = mesh_networks(report)
    refused: list[tuple[str, Mistake]] = []
    warnings: list[Problem] = []
    found = {written.policy.name: [*mistakes(written, known=known, mesh=mesh)] for written in policies}
    doubted = [written for written in policies if any(mistake.guess for mistake in found[written.policy.name])]
    applied = _applied_conditions(agent, doubted, signed=signed_before)
    for written in policies:
        name = written.policy.name
        for mistake in found[name]:
            # A container that starts or stops must not block a policy that is applied already.
            if mistake.is_refused and mistake.guess not in applied.get(name, ()):
                refused.append((name, mistake))
            else:
                sentence = f"in the policy {name}, {mistake.sentence}"
                warnings.append(codes.RULE_INEFFECTIVE(sentence, remedy=mistake.remedy, subject=name))
        for gap in family_gaps(written.policy, mesh):
            if gap.is_open:
                refused.append((name, Mistake(f"a rule {gap.effect}", gap.remedy)))
            else:
                warnings.append(codes.RULE_INEFFECTIVE(f"{name} {gap.effect}", remedy=gap.remedy, subject=name))
        warnings += ineffective_rules(written.policy)
    if refused:
        (name, first), *others = dict.fromkeys(refused)
        document = next(written.document for written in policies if written.policy.name == name)
        subject = display_name(document) if "kind" in document else f"`policies.{name}`"
        more = f" (this is the first of {len(others) + 1} mistakes)" if others else ""
        raise files.error_in(name, f"{subject}: {first.sentence}", first.remedy + more)
    # For the mesh file, the preview names these selectors.
    if signed_before is None and (inventory := ask_inventory(agent)):
        warnings += unmatched([written.policy for written in policies], inventory)[1]
    return [*dict.fromkeys(warnings)]


def _applied_conditions(
    agent: ApiClient, policies: Sequence[Written], *, signed: Mapping[str, Mapping[str, Any]] | None
) -> dict[str, list[Requirement]]:
    """Return the conditions that the applied policies with the names of `policies` have."""
    if signed is not None:
        names = (written.policy.name for written in policies if written.policy.name in signed)
        return {name: policy_conditions(read(signed[name], is_mesh_file=True)[0]) for name in names}
    # The agent does not list the rules of its own policies, so the same name and subject must do.
    summaries = agent.ask(POLICIES, Nothing()) if policies else ()
    local = {(summary.name, summary.selects) for summary in summaries if summary.source == "local"}
    return {
        policy.name: policy_conditions(policy) for policy, _ in policies if (policy.name, str(policy.subject)) in local
    }


def _known_names(
    agent: ApiClient, policies: Sequence[Written], *, report: StatusReport | LocalStatus, signed_names: Collection[str]
) -> KnownNames:
    if not needs_names(policies):
        return KnownNames()
    domain = domain_of(report) or DEFAULT_DNS_DOMAIN
    peers = (report if isinstance(report, StatusReport) else agent.ask(STATUS, BRIEF)).peers
    known = KnownNames(
        entries=ask_names(agent),
        hosts={name for peer in peers for name in host_names(peer.name, peer.nickname)},
        signed=signed_names,
        domain=domain,
    )
    words = {relative(word.key, domain) for written in policies for _, word in words_of(written)}
    words |= {
        value
        for written in policies
        for one in policy_conditions(written.policy)
        if one.key in NAME_KEYS
        for value in one.values
    }
    # While 0.7.0 is adjacent, the error is suppressed, because its agent lacks this request.
    with suppress(UserError):
        known = replace(known, aliases=agent.ask(ALIASES, AliasesQuery(names=tuple(sorted(words)))))
    return known
