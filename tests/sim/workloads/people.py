"""People who announce their decisions to the judge, and can repeat them after a restore."""

from __future__ import annotations

import asyncio
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from datetime import datetime, timedelta
from typing import Any

from controlplane.commands.expiry import ExpiryPatch
from controlplane.commands.vm.vm_patch import SpecPatch, VmPatch
from controlplane.features.backups.commands.backup_plans import KeepPatch
from controlplane.features.backups.services.backup_plans import BackupPlanPatch, change_backup_plan
from controlplane.features.schedules.schemas import VmSchedulePatch
from controlplane.features.schedules.services.schedules import change_schedule
from controlplane.features.security_groups.schemas import NicPatch
from controlplane.features.security_groups.services.nics import set_nic_groups
from controlplane.features.vm_groups.schemas import VmGroupPatch
from controlplane.features.vm_groups.services.groups import change_group
from controlplane.services.context import Context, Principal
from controlplane.services.vm.vms import change_vm
from shared.errors import NovacronError, OutcomeUnknown, Unavailable
from shared.model import Vm
from shared.records.spec_patch import HardwarePatch
from tests.sim.client import Client, write
from tests.sim.cluster import SimCluster
from tests.sim.invariants.decisions import PLAN
from tests.sim.observers.decisions import Answered, Asked, Setting, Term
from tests.sim.observers.replay import Replay
from tests.sim.virtual_loop import true_time_s

NETWORK, SECURITY_GROUP = "prod", "web"
# From a schedule's shutdown to its start.
NIGHT_S = 120
AGAIN_S = 2.0

Request = Callable[[Context, Principal], Awaitable[Any]]


def call(use_case: Callable[..., Awaitable[Any]], *arguments: Any) -> Request:
    return lambda context, who: use_case(context, who, *arguments)


class People(Client):
    """They make one decision at a time about each setting."""

    def __init__(self, cluster: SimCluster, replay: Replay, rng: random.Random) -> None:
        super().__init__(cluster, replay, rng, "people-")
        self._turns: dict[tuple[str, Setting], asyncio.Lock] = defaultdict(asyncio.Lock)

    def date_at(self, time_s: float) -> datetime:
        return self._cluster.settings.birth + timedelta(seconds=time_s)

    def office_hours(self, shutdown_s: float) -> dict[str, Any]:
        start_s = shutdown_s + NIGHT_S
        return {
            "shutdown": f"{self.date_at(shutdown_s):%H:%M}",
            "start": f"{self.date_at(start_s):%H:%M}",
        }

    async def send(self, verb: str, request: Request) -> bool | None:
        """Return whether a request was carried out; None if nobody knows."""
        try:
            await self._patiently(write("", request))
        except NovacronError as error:
            self.outcomes[f"{verb} {error.code}"] += 1
            self._cluster.trace.note(f"people: {verb}: {error}")
            return None if isinstance(error, OutcomeUnknown | Unavailable) else False
        self.outcomes[f"{verb} succeeded"] += 1
        return True

    async def insist(self, verb: str, request: Request) -> bool:
        """Repeat a request until it is carried out or refused."""
        while (is_done := await self.send(verb, request)) is None:  # noqa: ASYNC110 - it retries
            await asyncio.sleep(AGAIN_S)
        return is_done

    async def announce(
        self, verb: str, subject: str, values: Mapping[Setting, Any], request: Request
    ) -> bool | None:
        """Send a request that gives a subject these values."""
        for setting, value in values.items():
            self._cluster.observe(Asked(subject, setting, value, true_time_s()))
        is_done = await self.send(verb, request)
        for setting in values:
            self._cluster.observe(Answered(subject, setting, is_done))
        return is_done

    async def decide(self, subject: str, setting: Setting, value: Any) -> bool | None:
        async with self._turns[subject, setting]:
            return await self._set(subject, setting, value)

    async def repeat(self, subject: str, setting: Setting) -> None:
        """Make the latest decision again; for a date that has passed, cancel the expiry."""
        async with self._turns[subject, setting]:
            decision = self._replay.decisions.all[subject, setting]
            value = decision.possible[-1] if decision.latest is None else decision.latest.value
            if isinstance(value, Term) and (value.until_s or 0.0) < true_time_s():
                value = None
            while (is_done := await self._set(subject, setting, value)) is None:  # noqa: ASYNC110
                await asyncio.sleep(AGAIN_S)
        if isinstance(value, Term) and not is_done:
            await self.decide(subject, setting, None)

    async def accept(self, vm: Vm) -> None:
        """Agree to the expiry that a VM's restored record has."""
        async with self._turns[vm.id, Setting.EXPIRY]:
            if (expiry := self._replay.vms.get(vm.id, vm).expiry) is None:
                return
            birth = self._cluster.settings.birth
            term = Term(expiry.until and (expiry.until - birth).total_seconds(), expiry.keep_s)
            self._cluster.observe(Asked(vm.id, Setting.EXPIRY, term, true_time_s()))
            self._cluster.observe(Answered(vm.id, Setting.EXPIRY, is_done=True))

    async def _set(self, subject: str, setting: Setting, value: Any) -> bool | None:
        request = self._request(subject, setting, value)
        return await self.announce(f"set {setting}", subject, {setting: value}, request)

    def _request(self, subject: str, setting: Setting, value: Any) -> Request:
        match setting:
            case Setting.EXPIRY:
                patch = value and ExpiryPatch(
                    until=self.date_at(value.until_s), keep_s=value.keep_s
                )
                return call(change_vm, subject, VmPatch(expiry=patch))
            case Setting.PROTECTED:
                return call(change_vm, subject, VmPatch(protected=value))
            case Setting.TPM:
                spec = SpecPatch(hardware=HardwarePatch(tpm=value))
                return call(change_vm, subject, VmPatch(spec=spec))
            case Setting.FILTERED:
                groups = NicPatch(groups=(SECURITY_GROUP,) * value, unfiltered=not value)
                return call(set_nic_groups, subject, NETWORK, groups)
            case Setting.SHUTDOWN_AT:
                return call(change_schedule, subject, VmSchedulePatch(**self.office_hours(value)))
            case Setting.KEEP if subject == PLAN:
                return call(change_backup_plan, PLAN, BackupPlanPatch(keep=KeepPatch(last=value)))
            case Setting.KEEP:
                return call(change_schedule, subject, VmSchedulePatch(keep=value))
        return call(change_group, subject, VmGroupPatch(**{setting.value: value}))
