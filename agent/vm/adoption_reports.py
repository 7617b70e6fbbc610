"""Reports the outcome when a domain is watched, adopted or released. Works under the VM's lock."""

from __future__ import annotations

import logging
from collections.abc import Callable

from msgspec.structs import replace

from agent.hypervisor.port import Hypervisor
from agent.vm.adoption import Adoptions
from agent.vm.vm_reports import VmReports
from shared.derived.problems import problem_of
from shared.errors import HypervisorError, HypervisorUnavailable
from shared.messages.protocol import Desired, Intent, VmReport

log = logging.getLogger(__name__)


class AdoptionReports:
    def __init__(
        self,
        hypervisor: Hypervisor,
        adoptions: Adoptions,
        reports: VmReports,
        report: Callable[[VmReport], None],
    ) -> None:
        self._hypervisor = hypervisor
        self._adoptions = adoptions
        self._reports = reports
        self._report = report
        self._refused_releases: dict[str, VmReport] = {}

    async def reconcile(self, desired: Desired) -> bool:
        """Watch, adopt or release a domain; return False for a refused release.

        All but a successful release is reported. A refused one is not tried again under the same
        revision: the leader manages the VM again.
        """
        refusal = self._refused_releases.get(desired.vm_id)
        if refusal is not None and refusal.revision == desired.revision:
            self._report(refusal)
            return False
        try:
            domain = await self._adoptions.reconcile(desired)
        except HypervisorUnavailable:
            raise
        except HypervisorError as error:
            if desired.intent is Intent.RELEASE and not desired.adopted:
                await self._refuse_release(desired, error)
                return False
            report = self._reports.answer(desired, desired.generation, None)
            self._report(replace(report, fault=problem_of(error)))
            raise
        if desired.intent is not Intent.RELEASE:
            self._report(self._reports.answer(desired, desired.generation, domain))
        return True

    def forget(self, vm_id: str) -> None:
        self._refused_releases.pop(vm_id, None)

    async def _refuse_release(self, desired: Desired, error: HypervisorError) -> None:
        """Report why a VM that NovaCron has created stays managed.

        The leader may take the report once more when it manages the VM again, so it says how the
        guest is.
        """
        domain = await self._hypervisor.domain(desired.domain_name)
        report = self._reports.answer(desired, desired.generation, domain)
        report = replace(report, fault=problem_of(error), keeps_managed=True)
        log.warning("%s: cannot be released: %s", desired.name, error)
        self._refused_releases[desired.vm_id] = report
        self._report(report)
