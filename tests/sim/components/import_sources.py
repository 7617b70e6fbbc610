"""Import sources with faults, and old guests that write and report each start."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import enum
import itertools
from collections.abc import Callable

from msgspec.structs import replace

from controlplane.features.backups.simulated_sources import (
    OldVm,
    Question,
    SimulatedSource,
    SimulatedSources,
)
from shared.errors import NovacronError, SourceUnreachable, Unavailable
from shared.messages.source_calls import InspectGuests, ListVms, ReadHostKey, SourceAnswer
from shared.messages.source_vms import FoundDisk, FoundVm
from shared.text.units import GIB

Disks = dict[str, dict[int, int]]
# Is told of each order that has changed an old guest: "start", "shutdown" or "lock".
OnEffect = Callable[["OldMachine", str, Question], None]

BLOCKS = 8
# The vault gives a request up after three minutes.
LATE_MAX_S = 170.0


class Trouble(enum.Enum):
    """What a source does wrong, besides being away or unsure."""

    NONE = "answers"
    HANGS = "hangs"
    LOSES_ANSWERS = "acts, and loses its answers"
    LATE = "gets its orders late"
    STARTS_AGAIN = "starts a guest right after it has said off"
    OTHER_DISKS = "tells of other disks"


class OldMachine(OldVm):
    """An old VM whose guest writes when it starts and when it goes off.

    ``by_person``: a person has started it last. ``is_wanted``: no person has stopped it since it
    ran. ``at_rest`` are its disks each time that it was off. ``told_off`` are its disks when the
    last look of an operation found it off; None if that look found it running, or got no answer.
    """

    def __init__(self, source: OldHost, name: str, number: int, *, runs: bool) -> None:
        disks = tuple(FoundDisk(ref=f"scsi{n}", size_bytes=GIB) for n in range(1 + number % 2))
        uuid = f"0123abcd-0000-4000-8000-{number:012}"
        found = FoundVm(key=str(number), name=name, vcpus=1, memory_mib=256, uuid=uuid, disks=disks)
        super().__init__(found, runs=runs)
        self.source = source
        self.name = name
        self.autostart = self.had_autostart = source.url.startswith(("libvirt:", "vsphere:"))
        self.by_person = False
        self.is_wanted = runs
        self.told_off: Disks | None = None
        self._contents = itertools.count(1)
        self.write()
        self.at_rest: list[Disks] = [] if runs else [copy.deepcopy(self.disks)]

    @property
    def shuts_down(self) -> bool:
        return self.runs and self._off_s is not None

    def write(self) -> None:
        for blocks in self.disks.values():
            content = next(self._contents)
            blocks[content % BLOCKS] = content

    def start(self) -> None:
        if not self.runs:
            super().start()
            self.by_person, self.is_wanted = False, True
            self.write()

    def stop(self) -> None:
        if self._runs:
            self.write()
            self.at_rest.append(copy.deepcopy(self.disks))
        super().stop()

    def start_by_hand(self) -> None:
        if not self.runs:
            self.start()
            self.by_person = True

    def stop_by_hand(self) -> None:
        self.stop()
        self.is_wanted = False


class OldHost(SimulatedSource):
    """``late_s`` is how long a late order takes."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.trouble = Trouble.NONE
        self.late_s = 30.0
        self.has_files = url.startswith("files:")

    def described(self, vm: OldVm) -> FoundVm:
        found = super().described(vm)
        if self.trouble is not Trouble.OTHER_DISKS:
            return found
        return replace(found, disks=(*found.disks, FoundDisk(ref="sata0", size_bytes=GIB)))

    def heal(self) -> None:
        self.trouble, self.is_away, self.is_unsure = Trouble.NONE, False, False


class OldHosts(SimulatedSources):
    """The sources of a vault; ``machines`` are their VMs by key, which is unique among all."""

    def __init__(self, on_effect: OnEffect) -> None:
        super().__init__()
        self.machines: dict[str, OldMachine] = {}
        self._on_effect = on_effect
        self._orders: list[tuple[float, OldMachine, Question]] = []

    def add_machine(self, kind: str, name: str, *, runs: bool = True) -> OldMachine:
        """Add a source of a kind with one VM; both have the name."""
        url = f"{kind}://root@{name}" + "/vms" * (kind == "files")
        host = self.at[url] = OldHost(url)
        machine = OldMachine(host, name, 100 + len(self.machines), runs=runs)
        host.vms[machine.found.key] = self.machines[machine.found.key] = machine
        return machine

    def answer(self, request: Question) -> SourceAnswer:
        if isinstance(request, ReadHostKey | ListVms):
            return super().answer(request)
        (key,) = request.keys if isinstance(request, InspectGuests) else (request.key,)
        machine = self.machines[key]
        host, is_look = machine.source, isinstance(request, InspectGuests)
        if is_look and request.decided is not None:
            machine.told_off = None
        if not is_look:
            self._orders.append((asyncio.get_running_loop().time(), machine, request))
        if host.trouble is Trouble.LATE:
            asyncio.get_running_loop().call_later(host.late_s, self._arrive, machine, request)
        if host.trouble in (Trouble.HANGS, Trouble.LATE):
            raise Unavailable(f"the vault still waits for {host.url}: ask again")
        answer = self._carry_out(machine, request)
        if host.trouble is Trouble.LOSES_ANSWERS:
            raise SourceUnreachable(f"the connection to {host.url} broke")
        if request.decided is not None and not machine.runs:
            if is_look and (host.has_files or not host.is_unsure):
                machine.told_off = copy.deepcopy(machine.disks)
            if host.trouble is Trouble.STARTS_AGAIN:
                machine.start_by_hand()
        return answer

    def repeat_orders(self, machine: OldMachine) -> None:
        """Have the last minutes' orders for a VM arrive once more, as from a deposed leader."""
        since_s = asyncio.get_running_loop().time() - LATE_MAX_S
        self._orders = [each for each in self._orders if each[0] >= since_s]
        for _, meant, order in self._orders:
            if meant is machine:
                self._arrive(machine, order)

    def _arrive(self, machine: OldMachine, request: Question) -> None:
        with contextlib.suppress(NovacronError):
            self._carry_out(machine, request)

    def _carry_out(self, machine: OldMachine, request: Question) -> SourceAnswer:
        def state() -> dict[str, bool]:
            return {"start": machine.runs, "shutdown": machine.shuts_down, "lock": machine.locked}

        before = state()
        answer = super().answer(request)
        for effect, holds in state().items():
            if holds and not before[effect]:
                self._on_effect(machine, effect, request)
        return answer
