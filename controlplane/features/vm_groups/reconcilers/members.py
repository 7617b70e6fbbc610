"""Takes the due steps of each VM group, and records what keeps it from them."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from controlplane.commands.preconditions import Conditional
from controlplane.commands.record_view import RecordView
from controlplane.commands.resources.disk_keys import backup_hold
from controlplane.commands.restored import is_recovering
from controlplane.commands.standby_series import ONLY_DATA, purge_by_administrator
from controlplane.features.vm_groups.commands.groups import NoteProblem
from controlplane.features.vm_groups.commands.members import TakeStep
from controlplane.features.vm_groups.commands.plan import Action, Planner, Step, Surroundings
from controlplane.features.vm_groups.commands.states import Situation, classify, unrecorded_members
from controlplane.features.vm_groups.services.versions import new_member
from controlplane.reconcilers.disk_checks import ASKING, DiskChecks
from controlplane.reconcilers.term_parts import TermParts
from controlplane.services.context import Context, Principal, Scope
from controlplane.services.operation_starts import check_capacity
from controlplane.services.spec.cloud_init import encrypted_seed
from controlplane.services.spec.validation import check_new_vm
from shared.derived.maintenance import is_shut_down, is_under_update
from shared.errors import (
    Conflict,
    LeadershipLost,
    NotFound,
    QuotaExceeded,
    RecordUnreadable,
    StoreFull,
    Unavailable,
    ValidationFailed,
)
from shared.model import NodeState, Vm
from shared.records.vm_groups import VmGroup

log = logging.getLogger(__name__)

# For each group and pass, so that a large one does not delay the others.
STEPS_MAX = 20
# Between attempts to add a member that was refused.
RETRY_S = 10.0


class Stopwatch:
    """Times situations from the pass that first saw them, on the monotonic clock.

    So a clock that jumps, and time in which no leader was watching, never shorten a wait.
    """

    def __init__(self) -> None:
        self._starts: dict[Situation, float] = {}
        self._seen: set[Situation] = set()

    def age_s(self, situation: Situation) -> float:
        now_s = asyncio.get_running_loop().time()
        self._seen.add(situation)
        return now_s - self._starts.setdefault(situation, now_s)

    def end_pass(self) -> None:
        """Forget the situations that this pass has not asked about."""
        self._starts = {key: at for key, at in self._starts.items() if key in self._seen}
        self._seen = set()


class MaintainGroups:
    name = "VM groups"
    period_s = 1.0

    def __init__(
        self, term: TermParts, context: Callable[[], Context], tasks: asyncio.TaskGroup
    ) -> None:
        self._term = term
        self._context = context
        self._disks = DiskChecks(term, tasks)
        self._stopwatch = Stopwatch()
        # By group and version: until when no member is added, and why.
        self._refusals: dict[tuple[str, int], tuple[float, str]] = {}

    async def reconcile(self) -> None:
        state = self._term.state
        self._stopwatch.end_pass()
        now_s = asyncio.get_running_loop().time()
        self._refusals = {key: pause for key, pause in self._refusals.items() if now_s < pause[0]}
        cluster = state.cluster()
        if cluster is None or is_recovering(cluster) or not state.count(VmGroup):
            return
        if is_shut_down(cluster):
            self._stopwatch = Stopwatch()
            return
        nodes = (stored.record for stored in state.nodes.values())
        silent = (node for node in nodes if node.state is NodeState.SILENT)
        unreachable = sum(not (node.is_off or is_under_update(node)) for node in silent)
        around = Surroundings(
            now=self._term.clock.now(),
            epoch=cluster.epoch,
            ages=self._stopwatch.age_s,
            is_partitioned=unreachable >= cluster.node_loss.silent_max,
        )
        for group_id in sorted(stored.record.id for stored in state.all_of(VmGroup)):
            if (group := state.find(VmGroup, group_id)) is not None:
                await self._maintain(group, around)
                await asyncio.sleep(0)

    async def _maintain(self, group: VmGroup, around: Surroundings) -> None:
        state = self._term.state
        members = classify(state, state.members_of(group.id), around.ages)
        planner = Planner(group, members, around, unrecorded_members(state, group))
        (steps, waits), refusal = self._possible_steps(group, planner), ""
        # Refused steps count too, so the order must not let the same ones come first for ever.
        if len(steps) > STEPS_MAX:
            steps = self._term.rng.sample(steps, STEPS_MAX)
        for step in steps:
            try:
                if step.action is Action.ADD:
                    refusal = await self._add(group, step, around, planner) or refusal
                else:
                    await self._submit(TakeStep(group_id=group.id, step=step, around=around))
            except (Conflict, NotFound) as error:
                # Also while a backup or a migration holds the member; the next pass plans again.
                log.debug("VM group %s: cannot %s: %s", group.name, step.action.value, error)
        problem = planner.problem()
        if refusal and not planner.stuck and not planner.frees_capacity():
            present = f"{group.wanted - max(0, planner.missing())} of {group.wanted} members"
            problem = f"{present}, and no more can be added: {refusal}"
        problem = ". ".join(filter(None, (problem, waits)))
        if problem != group.status.problem and state.get(VmGroup, group.id) is not None:
            await self._term.applier.submit(NoteProblem(group_id=group.id, problem=problem))

    def _possible_steps(self, group: VmGroup, planner: Planner) -> tuple[list[Step], str]:
        """Return the due steps that are possible and safe, and why another one waits."""
        steps: list[Step] = []
        waits = ""
        for step in planner.steps():
            if hold := self._backup_hold(group, step):
                waits = waits or f"no member can be added or replaced: {hold}"
                continue
            why = self._disks.obstacle(step.vm_id) if step.action is Action.DELETE else ""
            if not why:
                steps.append(step)
            elif why != ASKING and not waits:
                vm = self._term.state.vms[step.vm_id].record
                waits = (
                    f"{vm.name} is not deleted: {why}, {ONLY_DATA}. Repair its node or pool, or "
                    f"{purge_by_administrator(vm)}"
                )
        return steps, waits

    def _backup_hold(self, group: VmGroup, step: Step) -> str:
        """Return why a step's new member, or the successor of its old one, would get no disk."""
        state, needs_disk = self._term.state, step.action in (Action.ADD, Action.REPLACE)
        if step.action is Action.REMOVE and group.old_first:
            vm = state.find(Vm, step.vm_id)
            needs_disk = bool(vm and vm.member and vm.member.version != group.current.number)
        if not (needs_disk and group.current.spec.disks):
            return ""
        return backup_hold(RecordView(state), group.tenant)

    async def _add(self, group: VmGroup, step: Step, around: Surroundings, planner: Planner) -> str:
        """Add a member; return why that is not possible."""
        context, key = self._context(), (group.id, step.version)
        if key in self._refusals:
            return self._refusals[key][1]
        try:
            check_capacity(context)
            new = new_member(context, group, group.version(step.version))
            check_new_vm(context.state, group.tenant, new, ValidationFailed)
            seed = encrypted_seed(context, Principal("", frozenset(), Scope(group.tenant)), new)
            add = TakeStep(group_id=group.id, step=step, around=around, name=new.name, seed=seed)
            await self._submit(add)
        except LeadershipLost:
            raise
        except QuotaExceeded as error:
            refusal = f"{error}{planner.old_first_hint()}"
        except (StoreFull, RecordUnreadable, Unavailable) as error:
            refusal = str(error)  # also for user data that cannot be decrypted
        except ValidationFailed as error:
            refusal = "; ".join(fault.message for fault in error.errors)
        else:
            return ""
        self._refusals[key] = asyncio.get_running_loop().time() + RETRY_S, refusal
        return refusal

    async def _submit(self, step: TakeStep) -> None:
        # ``Conditional`` applies the tenant's quota, as to a user's request.
        await self._term.applier.submit(Conditional(command=step))
