"""Reports state files that were lost without a usable backup, and isolates containers if their policies were lost.

Only files that declare a `loss_report` are reported. Most others are rebuilt from other hosts, the Kubernetes API
server, the clock or the options. `weavemesh.agent.lost_ring` handles the address ring.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from weavemesh.base import codes, state_files
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.mesh.directory import document
from weavemesh.mesh.host import Host
from weavemesh.policy import sources as policy_sources
from weavemesh.policy.codes import POLICIES_LOST
from weavemesh.policy.enforce import kernel_table

DEFAULT_DENY_POLICY: Final = "policies-were-lost"
"""Name of the default-deny policy that replaces lost policies until an operator deletes it. Other policies can still
allow traffic, because policies are additive.
"""


class LostFiles(Service):
    """A service that reports the files that were lost from this host's state directory."""

    def __init__(self, host: Host, *, sources: policy_sources.PolicySources) -> None:
        self._folder, self._mesh, self._kernel, self._sources = host.folder, host.mesh, host.kernel, sources
        self._had_policies = _has_published_policies(host.mesh.core.document(host.identity.name))

    async def open(self) -> None:
        """Find the state files that were damaged and had no usable backup, and isolate the containers if the network
        policies are gone.

        This runs after the services have read their files, and before any service changes the kernel's rules.
        """
        self._lost = {file: self._folder.lost(file) for file in state_files.ALL if file.loss_report}
        await self._deny_if_policies_are_lost()
        self._folder.complete_copies()

    async def problems(self) -> Iterable[Problem]:
        """Return a problem for each state file that could not be recovered, until the operator has dealt with it."""
        problems = []
        for file, versions in self._lost.items():
            kept = " ".join(str(path) for path in versions if path.exists())
            if kept and (report := file.loss_report):
                problems.append(
                    codes.STATE_LOST(
                        f"{file.path(self._folder.path)} was damaged and had no usable copy, so {report.what} are lost",
                        remedy=f"{report.remedy}, and then remove {kept}",
                        subject=file.name,
                    )
                )
        if any(policy.name == DEFAULT_DENY_POLICY for policy in self._sources.by_source.get(policy_sources.LOCAL, ())):
            problems.append(
                POLICIES_LOST(
                    f"the network policies in {state_files.POLICIES.path(self._folder.path)} were lost, so all "
                    "connections that no policy allows are denied",
                    remedy=f"apply the policies again, and then run `weavemesh policy delete {DEFAULT_DENY_POLICY}`",
                )
            )
        return problems

    async def _deny_if_policies_are_lost(self) -> None:
        """Apply a default-deny policy if this host's policies were lost.

        Kubernetes nodes are exempt: their existing kernel rules stay in force until the API server supplies the
        policies again.
        """
        if self._sources.is_node or state_files.POLICIES.path(self._folder.path).exists():
            return
        is_lost = self._had_policies or bool(self._folder.lost(state_files.POLICIES))
        # A leftover nftables table for network policies suggests that this host had local policies and has lost them.
        # Ignore the table if the host trusts an admin key: the table may then come from the mesh file, whose loss
        # `weavemesh.access.admin` handles. That does not hold for copies of other hosts' policies, which are not
        # published, so that the table is their only trace.
        config = self._mesh.own.config
        has_mesh_file = policy_sources.MESH_FILE in self._sources.by_source or (config and config.admin_key)
        trusts_table = self._sources.may_have_copies or not has_mesh_file
        if is_lost or (trusts_table and await asyncio.to_thread(kernel_table.is_present, self._kernel)):
            self._sources.apply([{"policies": {DEFAULT_DENY_POLICY: policy_sources.CLOSING_RULES}}])
            await self._sources.save()


def _has_published_policies(content: bytes | None) -> bool:
    """Return whether a host's encoded document contains policies."""
    with suppress(document.DocumentInvalid):
        return bool(content and document.decode_policies(content))
    return False
