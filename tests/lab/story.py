"""The story that both demos tell: VMs are placed, run, moved live, stopped, started, deleted; a
node is drained, another one loses its power, and the cluster tests itself; with times.

It speaks to the API as any client does, and knows nothing of what is behind it but the plugs of the
nodes. Every figure it prints was measured while it ran.
"""

from __future__ import annotations

import re
import statistics
import time
from collections.abc import Callable, Sequence
from functools import partial
from http import HTTPStatus
from typing import Protocol

from msgspec import Struct

from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem
from sdk.views.node import NodeView
from sdk.views.operation import OperationView
from sdk.views.plan import CandidateView, PlacementView
from shared.model import BootSpec, DiskSpec, NicSpec, VmSpec
from shared.parts.spec_parts import GroupRule, PlacementSpec
from shared.text.names import Labels
from tests.lab.api import LabApi
from tests.lab.layout import LabError
from tests.lab.link import wait_until
from tests.lab.novacron import Novacron

Say = Callable[[str], None]

BOOT = BootSpec(kernel="tiny-kernel", initrd="tiny-initrd", cmdline="console=ttyS0")
# Emulated guests that boot at the same time on two cores take turns.
FIRST_COUNT_LIMIT_S = 120.0
CONSOLE_BYTES = 4096
# Of a console, in the message about a guest that was restarted.
TOLD_BYTES = 1500
# A node counts as silent after 10 s; one that boots is back in about 20 s.
NODE_LIMIT_S = 120.0
POLL_S = 0.2
# More than a guest counts while it is moved.
COUNTS_TO_SEE = 20
# Long enough for a counter to have moved visibly.
COUNT_PAUSE_S = 1.0


class NewVm(Struct, frozen=True, kw_only=True):
    """The body that creates a VM."""

    name: str
    labels: Labels = {}
    spec: VmSpec


class Plugs(Protocol):
    """The nodes' plugs; a node that is plugged in boots."""

    def pull_plug(self, name: str) -> None: ...

    def plug_in(self, name: str) -> object: ...


class Timed(Struct, frozen=True):
    """A request, and the seconds until its operation had ended."""

    what: str
    seconds: float


_APART = PlacementSpec(anti_affinity=(GroupRule(group="web"),))
_LAN = (NicSpec(network="lan"),)


def _small(
    name: str,
    *,
    nics: tuple[NicSpec, ...] = (),
    disks: tuple[DiskSpec, ...] = (),
    placement: PlacementSpec = PlacementSpec(),  # noqa: B008 (frozen)
) -> NewVm:
    spec = VmSpec(vcpus=1, memory_mib=192, boot=BOOT, nics=nics, disks=disks, placement=placement)
    return NewVm(name=name, labels={"demo": name.partition("-")[0]}, spec=spec)


VMS = (
    _small("web-1", nics=_LAN, placement=_APART),
    _small("web-2", nics=_LAN, placement=_APART),
    _small("web-3", nics=_LAN, placement=_APART),
    _small("db-1", nics=_LAN, disks=(DiskSpec(name="data", size_gib=1),)),
    _small("batch-1"),
    _small("batch-2"),
)
# One that is all memory, and one whose disk moves along.
BUSINESS = "batch-1"
STORE = "db-1"
# A drain finds no place for one VM at most of those that are kept apart.
UNTOUCHED = ("web-2", "web-3")
# One whose disk every node can reach.
LEDGER = _small("ledger", disks=(DiskSpec(name="data", size_gib=1, pool="shared"),))
SELFTEST = ("cluster", "selftest", "--node", "n1", "--pool", "default")
GIANT = NewVm(name="giant", spec=VmSpec(vcpus=8, memory_mib=1024 * 1024, boot=BOOT))


class Story:
    """One telling; ``figures`` collects what was measured."""

    def __init__(self, api: LabApi, novacron: Novacron, plugs: Plugs, say: Say) -> None:
        self._api = api
        self._novacron = novacron
        self._plugs = plugs
        self._say = say
        self._node_names: dict[str, str] = {}
        self.figures: list[Timed] = []

    def tell(self) -> None:
        """Run the whole story; raises LabError or CliError when a step fails."""
        nodes = self._api.nodes()
        self._node_names = {n.id: n.name for n in nodes}
        self._chapter("The nodes")
        self._show_nodes(nodes)
        self._chapter("Six VMs, and one that is too large")
        for vm in VMS:
            self._create(vm)
        self._ask_for_the_impossible()
        self._chapter("The guests, by the counters on their serial consoles")
        counts = self._wait_for_counts()
        self._chapter("A VM moves to another node while it runs")
        for name in (BUSINESS, STORE):
            self._migrate(name)
        self._chapter("Stopped, started, paused, shut down, deleted")
        self._change_some()
        self._chapter("A node is drained")
        given_up = self._drain(self._api.vm(BUSINESS).status.node)
        self._chapter("The current state")
        self._show_vms()
        untouched = next(name for name in UNTOUCHED if name not in given_up)
        self._show_untouched(untouched, counts[untouched])
        self._chapter("A node loses its power")
        self._lose_a_node()
        self._chapter("The cluster tests a node and a pool with a VM of its own")
        self._say(f"$ novacron {' '.join(SELFTEST)}")
        self._say(self._novacron(*SELFTEST).rstrip())

    def summary(self) -> list[str]:
        """Return the measurements, a line for each kind of operation."""
        kinds = list(dict.fromkeys(f.what for f in self.figures))
        lines = []
        for kind in kinds:
            seconds = [f.seconds for f in self.figures if f.what == kind]
            lines.append(
                f"{kind:14} {len(seconds)} time(s): median {statistics.median(seconds):.2f} s, "
                f"longest {max(seconds):.2f} s"
            )
        return lines

    def _show_nodes(self, nodes: Sequence[NodeView]) -> None:
        for node in nodes:
            inventory = node.inventory
            if inventory is None:
                raise LabError(f"node {node.name} has not said what it has")
            guests = "KVM" if inventory.virtualization == "kvm" else "emulation (TCG), no KVM here"
            self._say(
                f"{node.name:5} {node.address:12} {node.state}: {inventory.cpus} CPUs, "
                f"{inventory.memory_mib} MiB, {inventory.cpu.model}; guests run under {guests}"
            )

    def _create(self, vm: NewVm) -> None:
        plan = self._api.plan(vm)
        took = self._timed("create", lambda: self._api.create_vm(vm))
        node = self._api.vm(vm.name).status.node
        self._say(f"{vm.name:8} runs on {self._name_of(node)} after {took:.2f} s; {_why(plan)}")

    def _ask_for_the_impossible(self) -> None:
        accepted = self._api.create_vm(GIANT)
        seen = self._api.vm(GIANT.name)
        self._say(
            f"{GIANT.name:8} asked for {GIANT.spec.memory_mib // 1024} GiB: {seen.status.phase}, "
            f"its operation is {accepted.state}"
        )
        for candidate in self._api.placement(GIANT.name).candidates:
            self._say(f"         {candidate.node_name}: {_reasons(candidate)}")

    def _wait_for_counts(self) -> dict[str, int]:
        counts = {vm.name: self._wait_for_count(vm.name) for vm in VMS}
        self._say(", ".join(f"{name} at {count}" for name, count in counts.items()))
        return counts

    def _wait_for_count(self, name: str) -> int:
        deadline = time.monotonic() + FIRST_COUNT_LIMIT_S
        while (count := self._count(name)) is None:
            if time.monotonic() > deadline:
                raise LabError(f"guest {name} does not count")
            time.sleep(POLL_S)
        return count

    def _change_some(self) -> None:
        self._act("batch-1", "stop")
        self._act("batch-1", "start")
        self._act("web-1", "pause")
        before = self._count("web-1")
        time.sleep(COUNT_PAUSE_S)
        self._say(f"         web-1's counter while paused: {before}, then {self._count('web-1')}")
        self._act("web-1", "resume")
        self._act("batch-2", "shutdown")
        for name in (STORE, GIANT.name):
            took = self._timed("delete", partial(self._api.delete_vm, name))
            self._say(f"{name:8} delete: done after {took:.2f} s")

    def _migrate(self, name: str) -> None:
        """Move a VM, and prove by its guest's own counter that it went on where it was."""
        old = self._api.vm(name).status.node
        before = self._count(name)
        started = time.monotonic()
        ended = self._succeeded(self._api.wait(self._api.act(name, "migrate")))
        took = time.monotonic() - started
        self.figures.append(Timed("migrate", took))
        figures = self._api.migration(ended.id).figures
        downtime = "" if figures is None else f", {figures.downtime_ms} ms of it without the guest"
        new = self._api.vm(name).status.node
        self._say(
            f"{name:8} {self._name_of(old)} -> {self._name_of(new)} after {took:.2f} s{downtime}"
        )
        if before is None:
            raise LabError(f"guest {name} did not count before it was moved")
        last = self._counted_on(name, before)
        self._say(
            f"         its guest counted on from {before} to {last}, every number once, "
            "without a boot"
        )

    def _counted_on(self, name: str, before: int) -> int:
        """Return how far a guest has counted since ``before``; raises when it was not in a row.

        The console log is joined of what both nodes have written.
        """
        deadline = time.monotonic() + FIRST_COUNT_LIMIT_S
        while time.monotonic() < deadline:
            log = self._console(name, -CONSOLE_BYTES)
            ending = b"\r\n" if b"\r\n" in log else b"\n"
            _, _, since = log.rpartition(b"count %d%s" % (before, ending))
            counted = _counters(since)
            if b"boot " in since or counted != list(range(before + 1, before + 1 + len(counted))):
                raise LabError(
                    f"guest {name} did not go on as it was: {counted} after {before}. Where guests "
                    "are emulated, QEMU 7.2 now and then loses memory in a migration (see "
                    f"docs/known-faults.md): try again. Its console ends in {log[-TOLD_BYTES:]!r}"
                )
            if len(counted) > COUNTS_TO_SEE:
                return counted[-1]
            time.sleep(POLL_S)
        raise LabError(f"guest {name} does not count where it was moved to")

    def _drain(self, node_id: str | None) -> list[str]:
        """Preview a drain, remove its obstacles, and drain; return the VMs that were given up."""
        name = self._name_of(node_id)
        given_up = []
        for vm in self._api.plan_drain(name).vms:
            why = "; ".join(reason.message for reason in vm.reasons)
            target = f" to {vm.target_name}" if vm.target_name else ""
            self._say(f"{vm.vm_name:8} {'BLOCKED: ' + why if why else vm.action + target}")
            if why:
                took = self._timed("delete", partial(self._api.delete_vm, vm.vm_name))
                given_up.append(vm.vm_name)
                self._say(f"         so its user deletes it; done after {took:.2f} s")
        took = self._timed("drain", lambda: self._api.drain(name))
        emptied = next(each for each in self._api.nodes() if each.name == name)
        if emptied.allocated.vms:
            raise LabError(f"node {name} still has {emptied.allocated.vms} VMs")
        self._say(f"{name:8} drained: empty and cordoned after {took:.2f} s")
        self._api.uncordon(name)
        self._say(f"{name:8} open again for new VMs")
        return given_up

    def _lose_a_node(self) -> None:
        """Pull the plug under a VM, say so as a person would, and plug the node in again."""
        self._succeeded(self._api.wait(self._api.create_vm(LEDGER)))
        self._wait_for_count(LEDGER.name)
        name = self._name_of(self._api.vm(LEDGER.name).status.node)
        self._say(f"{LEDGER.name:8} runs on {name}, its disk is in a pool that all nodes share")
        pulled = time.monotonic()
        self._plugs.pull_plug(name)
        self._until(lambda: self._node(name).state == "silent", f"{name} to be silent")
        self._say(
            f"{name:8} has no power, and is silent after {time.monotonic() - pulled:.1f} s. "
            "An administrator checks it, and confirms:"
        )
        self._say(f"         $ novacron node confirm-off {name}")
        confirmed = time.monotonic()
        self._novacron("node", "confirm-off", name, "--yes")
        self._until(lambda: self._runs_beside(LEDGER.name, name), f"{LEDGER.name} to run again")
        now = time.monotonic()
        new_node = self._name_of(self._api.vm(LEDGER.name).status.node)
        self._say(
            f"{LEDGER.name:8} runs on {new_node} {now - pulled:.1f} s after the plug was pulled, "
            f"{now - confirmed:.1f} s after confirm-off"
        )
        self._plugs.plug_in(name)
        self._until(lambda: self._node(name).state == "ready", f"{name} to be ready")
        self._until(lambda: not self._api.vm(LEDGER.name).status.left_on, f"{name} to be swept")
        self._say(f"{name:8} is back, and has deleted what it still had of {LEDGER.name}")

    def _runs_beside(self, vm: str, lost: str) -> bool:
        """Tell whether a VM runs on another node than ``lost``."""
        status = self._api.vm(vm).status
        return status.phase == "Running" and self._name_of(status.node) != lost

    def _node(self, name: str) -> NodeView:
        return next(node for node in self._api.nodes() if node.name == name)

    def _until(self, holds: Callable[[], bool], what: str) -> None:
        wait_until(holds, what, limit_s=NODE_LIMIT_S)

    def _act(self, name: str, action: str) -> None:
        took = self._timed(action, lambda: self._api.act(name, action))
        phase = self._api.vm(name).status.phase
        self._say(f"{name:8} {action}: {phase} after {took:.2f} s")

    def _timed(self, what: str, ask: Callable[[], OperationView]) -> float:
        started = time.monotonic()
        self._succeeded(self._api.wait(ask()))
        took = time.monotonic() - started
        self.figures.append(Timed(what, took))
        return took

    def _succeeded(self, ended: OperationView) -> OperationView:
        if ended.state != "succeeded":
            detail = ended.error.detail or ended.error.title if ended.error else "no reason given"
            raise LabError(f"{ended.kind} {ended.state}: {detail}")
        return ended

    def _show_vms(self) -> None:
        for vm in sorted(self._api.vms(), key=lambda each: each.name):
            self._say(
                f"{vm.name:8} {vm.status.phase:8} on {self._name_of(vm.status.node):5} "
                f"{vm.spec.vcpus} vCPU, {vm.spec.memory_mib} MiB"
            )

    def _show_untouched(self, name: str, before: int) -> None:
        now = self._count(name)
        if now is None or now <= before:
            raise LabError(f"guest {name} stood still: {before}, then {now}")
        self._say(f"{name}, which nobody touched, counted on from {before} to {now}")

    def _count(self, name: str) -> int | None:
        """Return the last counter on a guest's console; None before the first."""
        try:
            found = _counters(self._console(name, -CONSOLE_BYTES))
        except ApiProblem as error:
            if error.problem.status == HTTPStatus.NOT_FOUND:
                return None
            raise
        return found[-1] if found else None

    def _console(self, name: str, offset: int) -> bytes:
        query = (("offset", offset), ("limit", CONSOLE_BYTES))
        return self._api.client.get(path_of("vms", name, "console-log"), query).body

    def _name_of(self, node: str | None) -> str:
        return self._node_names.get(node, node) if node else "-"

    def _chapter(self, title: str) -> None:
        self._say(f"\n== {title}")


def _counters(log: bytes) -> list[int]:
    """Return the counters that a guest has printed in whole."""
    return [int(found) for found in re.findall(rb"count (\d+)\r?\n", log)]


def _why(plan: PlacementView) -> str:
    """Say in a line what the plan made of each node."""
    ranked = sorted(plan.candidates, key=lambda c: (not c.fits, -(c.score or 0.0), c.node_name))
    words = []
    for candidate in ranked:
        if not candidate.fits:
            words.append(f"{candidate.node_name} refused ({_reasons(candidate)})")
            continue
        parts = ", ".join(f"{k} {v:.2f}" for k, v in candidate.scores.items())
        words.append(f"{candidate.node_name} {candidate.score or 0.0:.3f} ({parts})")
    return "; ".join(words)


def _reasons(candidate: CandidateView) -> str:
    return "; ".join(r.message or r.code for r in candidate.reasons) or "fits"
