"""Simulates guests: they boot, count on their console, obey their power button, and stop.

A guest's own time passes while it runs and stops while it is paused. It behaves as the tiny guest
of the tests does on real nodes, and supports the same switches on its kernel command line:
``nova.exit=poweroff@S`` (also ``reboot@S``, ``panic@S``), S seconds after its boot;
``nova.watchdog=S``, which starts the watchdog without feeding it, so that it fires S seconds later;
``nova.address=A/B``; and ``nova.agent``, which starts a guest agent. With ``nova.keeps-nics``, it
never releases a NIC. A guest with the disk of a self-test also behaves as that test's guest
(``selftest_guest.py``), and one with a cleaning seed obeys that (``cloud_init.py``).
"""

from __future__ import annotations

import asyncio
import enum
import re
from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from agent.hypervisor.definitions import DefinedNic
from agent.hypervisor.port import DomainInfo, Transfer
from agent.simulated.plugged import Plugged
from shared.errors import GenerationMismatch, HypervisorError
from shared.firmware.selftest_guest import READY
from shared.journals.migration import EndState
from shared.journals.selftests import TEST_DISK
from shared.messages.samples import Sample
from shared.model import ObservedPower, VmSpec
from shared.parts.attachments import PoolFile, Port
from shared.parts.containers import INIT_PREFIX, STARTING
from shared.parts.inventory import ForeignLoad
from shared.parts.spec_parts import IoLimits, Watchdog
from shared.parts.virtualization import EMULATION
from shared.text.units import KIB, MIB

BOOT_S = 1.0
COUNT_PERIOD_S = 0.2
# From pressing the power button to the power-off.
POWER_OFF_S = 0.3
# The size of a rotated log; a guest that ran for a week must not use more memory.
CONSOLE_BYTES_MAX = 64 * KIB

_LINES_MAX = CONSOLE_BYTES_MAX // len("count 1\r\n")
_EXIT = re.compile(r"(?:^| )nova\.exit=(poweroff|reboot|panic)@([0-9]+(?:\.[0-9]+)?)(?= |$)")
_WATCHDOG = re.compile(r"(?:^| )nova\.watchdog=([0-9]+)(?= |$)")
# By default, Linux ignores an unknown non-maskable interrupt.
_NMI_PANIC = "unknown_nmi_panic"
_AGENT = "nova.agent"
_NO_SERVICE = "nova.no-service"
_ADDRESS = "nova.address="
_PRINT = "print "
_CPU_SHARE = 0.1
# The spec of a foreign domain.
FOREIGN_SPEC = VmSpec(vcpus=1, memory_mib=64, display=False)
_RUNNING = (ObservedPower.RUNNING, ObservedPower.PAUSED)


class DomainMigration(Protocol):
    """The migration of a domain, as the domain and its node use it."""

    done: asyncio.Future[None]

    def transfer(self) -> Transfer: ...

    def abort(self, why: str) -> None: ...

    def guest_ended(self) -> None: ...

    def source_libvirtd_died(self) -> None: ...

    def destination_libvirtd_died(self) -> None: ...


class PauseReason(enum.Enum):
    """The reason for a pause, unless a user paused the domain."""

    NONE = "nothing"
    SWITCHOVER = "switch"
    ARRIVAL = "arrival"
    AGENT = "agent"


class ConsoleLog:
    """The output of a domain's guests, in a file of the node that outlives the domain."""

    def __init__(self) -> None:
        self.text = b""
        self.written_bytes = 0

    def append(self, text: str) -> None:
        data = text.encode()
        self.text = (self.text + data)[-CONSOLE_BYTES_MAX:]
        self.written_bytes += len(data)

    def since(self, written_bytes: int) -> bytes:
        """Return the output after the first ``written_bytes``, as far as it is still stored."""
        new_bytes = self.written_bytes - written_bytes
        return self.text[-new_bytes:] if new_bytes > 0 else b""


class SimulatedDomain:
    """One domain and its guest; ``changed(name)`` is called after each change of its power state.

    ``vm_id`` is None for a foreign domain, and ``spec`` for one that was never managed.
    """

    # They have the addresses that its guest is given when it starts.
    ports: tuple[Port, ...] = ()
    # The ``SavedGuest`` that it was started from.
    loaded_from: object = None
    plugged = Plugged()
    # Plugged memory that its guest does not use.
    offline_mib = 0
    mergeable = True

    def __init__(
        self,
        name: str,
        uuid: str,
        vm_id: str | None,
        generation: int,
        spec: VmSpec | None,
        console: ConsoleLog,
        changed: Callable[[str], None],
    ) -> None:
        self.name = name
        self.uuid = uuid
        self.vm_id = vm_id
        self.generation = generation
        self.generation_id = ""
        self.spec = spec
        self.disks: dict[str, PoolFile] = {}  # by device name in the guest
        self.limits: dict[str, IoLimits] = {}
        # Disks whose requests fail, each with whether it lacks space; whether one paused the guest.
        self.failing: dict[str, bool] = {}
        self.io_error = False
        self.copies: dict[str, tuple[PoolFile, float]] = {}  # of running disks, and when they end
        self.merges: dict[str, tuple[str, str, float]] = {}  # QEMU's own: upper, lower, start time
        self.opened: dict[str, str] = {}  # QEMU's backing files, where a header has changed since
        # Until when QEMU writes its disks into files for a standby.
        self.captured_until: float | None = None
        self.nics: tuple[DefinedNic, ...] = ()
        # The MACs of the NICs that refer to a filter of their own.
        self.filtered: set[str] = set()
        self.cdroms = [] if spec is None else [cdrom.pinned for cdrom in spec.cdroms]
        self.power = ObservedPower.STOPPED
        self.virtualization = EMULATION
        self.autostart = False
        self.had_autostart = False  # others had enabled it while it was a VM's
        # Another tool has undefined it while it runs: it is gone once it stops.
        self.undefined = False
        self.console = console
        self._changed = changed
        self._guest_s = 0.0
        self._resumed_at: float | None = None
        self._halted_at: float | None = None
        # How far the guest's clock is behind, because the guest was paused.
        self.behind_s = 0.0
        # The pause that a switchover needs for what the guest keeps writing to its memory.
        self.needs_pause_ms = 0
        self.max_downtime_ms = 300
        # A guest whose programs have hung answers no check, although QEMU runs.
        self._booted = self.is_hung = False
        self._counted = 0
        # The blocks that the guest of a self-test has in its memory.
        self.test_blocks: set[int] = set()
        self._due: list[tuple[float, str]] = []
        self._reboots = 0
        # A reboot ends its guest; one has; it has powered off while a reboot would have ended it.
        self.armed = self.rebooted = self.off_while_armed = False
        # Its power button was pressed since it booted; it was seen to power off without that.
        self.was_asked = self.powered_off = False
        self.is_job = False
        self._timer: asyncio.TimerHandle | None = None
        # State of a migration: the job; whether the domain is still incoming; whether its guest has
        # not run here yet; whether the domain is already persistent; why it is paused; and whether
        # libvirt resumed it after its switchover.
        self.migration: DomainMigration | None = None
        self.incoming = self.never_ran = self.stays = False
        self.hangs = False  # Its QEMU never completes the arrival.
        self.pause_reason = PauseReason.NONE
        self.resumed_by_libvirt = self.arrived = False
        self.was_paused = False
        # Another tool has migrated its guest away, and libvirtd still knows that.
        self.migrated = False

    def info(self) -> DomainInfo:
        return DomainInfo(
            name=self.name,
            uuid=self.uuid,
            vm_id=self.vm_id,
            generation=self.generation,
            power=self.power,
            load=self._load() if self.vm_id is None and self.is_active() else None,
            reboots=self._reboots,
            rebooted=self.rebooted,
            powered_off=self.powered_off and self.power is ObservedPower.SHUT_OFF,
            io_error=self.io_error,
            migrated=self.migrated or self.end_state() is EndState.AWAY,
            size=None if self.spec is None else (self.spec.vcpus, self.spec.memory_mib),
            virtualization=self.virtualization if self.vm_id and self.is_active() else "",
        )

    def _load(self) -> ForeignLoad:
        return ForeignLoad(
            name=self.name, vcpus=FOREIGN_SPEC.vcpus, memory_mib=FOREIGN_SPEC.memory_mib
        )

    def is_active(self) -> bool:
        return self.power in _RUNNING

    @property
    def is_selftest(self) -> bool:
        return self.spec is not None and [disk.name for disk in self.spec.disks] == [TEST_DISK]

    @property
    def is_captured(self) -> bool:
        until = self.captured_until
        return until is not None and asyncio.get_running_loop().time() < until

    def check_not_captured(self) -> None:
        """Raise HypervisorError, as libvirt does for most work on disks during a backup job."""
        if self.is_captured:
            raise HypervisorError(f"libvirt runs a backup job on domain {self.name!r}")

    @property
    def executes(self) -> bool:
        """Return whether its guest is on this node, running or paused by a user."""
        return self.is_active() and not self.incoming and self.pause_reason is PauseReason.NONE

    @property
    def agent_answers(self) -> bool:
        """Return whether a guest agent would answer now."""
        runs = self.executes and self._resumed_at is not None
        return runs and not (self.is_hung or self.is_job) and _AGENT in self._words()

    @property
    def serves(self) -> bool:
        """Return whether a service in the guest would answer now."""
        is_cut_off = self.spec is not None and {nic.link for nic in self.spec.nics} == {"down"}
        return self.listens and not is_cut_off and _NO_SERVICE not in self._words()

    @property
    def listens(self) -> bool:
        """Return whether the guest's kernel would handle an event now."""
        runs = self.executes and self._resumed_at is not None and self._guest_time_s() >= BOOT_S
        return runs and not self.is_hung

    def has_free_port(self) -> bool:
        count = self.plugged.port_count
        return count is None or len(self.disks) + len(self.plugged.nic_ports) < count

    def addresses(self) -> tuple[str, ...]:
        return tuple(w.removeprefix(_ADDRESS) for w in self._words() if w.startswith(_ADDRESS))

    def end_state(self) -> EndState:
        """Return its state as one side of a migration."""
        if not self.is_active():
            return EndState.NEVER_RAN if self.never_ran else EndState.DOWN
        if self.incoming:
            return EndState.INCOMING
        if self.migration is not None and not self.arrived:
            return EndState.MOVING
        if self.power is ObservedPower.RUNNING:
            return EndState.RUNNING
        # A guest that a user had paused before stays paused for that reason.
        away = self.pause_reason is PauseReason.SWITCHOVER and not self.was_paused
        return EndState.AWAY if away else EndState.HELD

    def start(self) -> None:
        self.incoming = self.rebooted = self.off_while_armed = self.migrated = False
        self._boot()
        self._set_power(ObservedPower.RUNNING)

    def end(self, power: ObservedPower, *, notify: bool = True) -> None:
        """Stop the guest; ``power`` is the way it ended. ``notify=False`` sends no event, as when
        the node dies.
        """
        self._halt()
        self.copies.clear()
        self.merges.clear()
        self.opened.clear()
        self.captured_until = None
        self.off_while_armed = self.armed and power is ObservedPower.SHUT_OFF
        self.powered_off = power is ObservedPower.SHUT_OFF and not self.was_asked
        self.armed = self.io_error = False
        self.power = power
        self.pause_reason = PauseReason.NONE
        self.resumed_by_libvirt = False
        if notify:
            self._changed(self.name)
        if self.migration is not None:
            self.migration.guest_ended()

    def pause(self) -> None:
        if self.power is ObservedPower.RUNNING:
            self._halt()
            self._set_power(ObservedPower.PAUSED)

    def resume(self) -> None:
        if self.power is ObservedPower.PAUSED:
            self._continue()
            self.pause_reason = PauseReason.NONE
            self.resumed_by_libvirt = self.io_error = False
            self._set_power(ObservedPower.RUNNING)
            self.fail_io(self.failing)

    def fail_io(self, failing: dict[str, bool]) -> None:
        """Fail the requests to some disks from now on, which pauses the guest."""
        self.failing = failing
        if failing and self.power is ObservedPower.RUNNING:
            self.io_error = True
            self.pause()

    def pause_by_agent(self) -> None:
        """Be paused by an agent that does not know whether the guest runs on another node."""
        self._halt()
        self.pause_reason = PauseReason.AGENT
        self.resumed_by_libvirt = False
        self._set_power(ObservedPower.PAUSED)

    def pause_for_switchover(self) -> None:
        """Be paused to continue on another node."""
        self.was_paused = self.power is ObservedPower.PAUSED
        self._halt()
        self.pause_reason = PauseReason.SWITCHOVER
        self._set_power(ObservedPower.PAUSED)

    def resume_after_failure(self, *, resumed_by_libvirt: bool = True) -> None:
        """Resume here after a failed migration, if paused for the switchover."""
        if self.pause_reason is not PauseReason.SWITCHOVER:
            return
        self.pause_reason = PauseReason.NONE
        self.resumed_by_libvirt = resumed_by_libvirt
        if self.was_paused:
            self._changed(self.name)
            return
        self._continue()
        self._set_power(ObservedPower.RUNNING)

    def allow_pause(self, max_downtime_ms: int) -> None:
        self.max_downtime_ms = max_downtime_ms

    def arrive(self, origin: SimulatedDomain, *, paused: bool, is_loaded: bool = False) -> None:
        """Continue with the guest of ``origin``, which is paused.

        One that ``is_loaded`` from a file gets the links and limits of this domain.
        """
        self.plugged, self.offline_mib = origin.plugged, origin.offline_mib
        if not is_loaded:
            self._take_hardware(origin)
        self._guest_s = origin._guest_s
        self._booted = origin._booted
        self.is_hung = origin.is_hung
        self._counted = origin._counted
        self.test_blocks = set(origin.test_blocks)
        self._halted_at = origin._halted_at
        self.behind_s = origin.behind_s
        self.needs_pause_ms = origin.needs_pause_ms
        self._due = list(origin._due)
        self.armed = origin.armed
        self.is_job = origin.is_job
        self.incoming = False
        self.arrived = True
        if paused:
            self.pause_reason = PauseReason.NONE if origin.was_paused else PauseReason.ARRIVAL
            self._set_power(ObservedPower.PAUSED)
            return
        self._continue()
        self._set_power(ObservedPower.RUNNING)

    def _take_hardware(self, origin: SimulatedDomain) -> None:
        """A guest keeps the devices, links and limits that it has, whatever its record says."""
        if self.spec is not None and origin.spec is not None:
            fields = ("vcpus", "memory_mib", "max_vcpus", "max_memory_mib", "cpu_limit", "nics")
            self.spec = replace(self.spec, **{name: getattr(origin.spec, name) for name in fields})
        if [port.mac for port in self.ports] != [port.mac for port in origin.ports]:
            self.ports, self.nics = origin.ports, origin.nics

    def miss_end(self) -> None:
        """Lose the event that told a power-off from a reboot, as when nobody listened."""
        self.powered_off = self.was_asked = False
        if self.off_while_armed:
            self.power, self.rebooted, self.off_while_armed = ObservedPower.STOPPED, True, False

    def arm(self) -> None:
        self.armed = True

    def reset(self) -> None:
        if self.armed:
            self.rebooted = True
            self.end(ObservedPower.STOPPED)
            return
        running = self.power is ObservedPower.RUNNING
        self._halt()
        self._boot(run=running)
        self._reboots += 1
        self._changed(self.name)

    def shut_down(self, insist: bool) -> None:
        """Press the power button; a paused guest is resumed for it."""
        self.end_reboot()
        self.resume()
        self.press_power_button("poweroff")
        if insist and self.agent_answers:
            self._end_soon("poweroff")

    def ask_to_reboot(self, insist: bool) -> None:
        """Press the power button; once the guest has powered off, it boots again."""
        self.press_power_button("restart")
        if insist and self.agent_answers:
            self._end_soon("restart")

    @property
    def will_restart(self) -> bool:
        """Return whether its guest is about to power off and boot again."""
        return any(what == "restart" for _, what in self._due)

    def end_reboot(self) -> None:
        """Make a guest with a pending reboot power off instead."""
        self._due = [(at, "poweroff" if what == "restart" else what) for at, what in self._due]

    def press_power_button(self, outcome: str) -> None:
        """Make the guest do ``outcome`` soon; a guest that is still booting ignores the button."""
        self.catch_up()
        self.was_asked = True
        if self._booted:
            self._end_soon(outcome)

    def print_and_power_off(self, text: str, after_s: float) -> None:
        """Make a guest that has just started do that, ``after_s`` after its boot."""
        self._due.append((BOOT_S + after_s, _PRINT + text))
        self._arm()

    def _end_soon(self, outcome: str) -> None:
        self._due.append((self._guest_time_s() + POWER_OFF_S, outcome))
        self._arm()

    def catch_up(self) -> None:
        """Write the console output that the guest has produced by now."""
        guest_s = self._guest_time_s()
        if guest_s < BOOT_S:
            return
        lines = []
        if not self._booted:
            self._booted = True
            lines.append(f"boot {BOOT_S:.2f}\r\nStartup finished\r\n")
            lines += [READY.decode()] if self.is_selftest else []
            lines += [f"{INIT_PREFIX}{STARTING}\r\n"] if self.spec and self.spec.container else []
        total = int((guest_s - BOOT_S) / COUNT_PERIOD_S) + 1
        first = max(self._counted + 1, total - _LINES_MAX + 1)
        lines += [f"count {number}\r\n" for number in range(first, total + 1)]
        self._counted = max(self._counted, total)
        self.console.append("".join(lines))

    def sample(self, at: float) -> Sample:
        assert self.vm_id is not None, "a managed domain"
        assert self.spec is not None, "a managed domain"
        active_s = self._guest_time_s()
        disk_bytes = active_s * KIB * len(self.spec.disks)
        network_bytes = active_s * KIB * len(self.spec.nics)
        return Sample(
            object=self.vm_id,
            at=at,
            cpu_s_total=active_s * _CPU_SHARE * self.spec.vcpus,
            memory_bytes=float(self.spec.memory_mib * MIB),
            memory_available_bytes=float(self.spec.memory_mib * MIB // 2),
            disk_read_bytes_total=disk_bytes,
            disk_write_bytes_total=disk_bytes,
            disk_read_requests_total=float(int(disk_bytes / KIB)),
            disk_write_requests_total=float(int(disk_bytes / KIB)),
            network_receive_bytes_total=network_bytes,
            network_transmit_bytes_total=network_bytes,
        )

    def _words(self) -> list[str]:
        return [] if self.spec is None else self.spec.boot.cmdline.split()

    def _set_power(self, power: ObservedPower) -> None:
        self.power = power
        self._changed(self.name)

    def _boot(self, *, run: bool = True) -> None:
        self.offline_mib = sum(self.plugged.dimms.values())
        self._guest_s = 0.0
        self._halted_at = None
        self.behind_s = 0.0
        self._booted = self.is_hung = self.was_asked = False
        self._counted = 0
        self.test_blocks = set()
        self._due = []
        cmdline = self.spec.boot.cmdline if self.spec else ""
        if asked := _EXIT.search(cmdline):
            self._due.append((BOOT_S + float(asked[2]), asked[1]))
        action = self._watchdog_action()
        if action and (starved := _WATCHDOG.search(cmdline)):
            self._due.append((BOOT_S + float(starved[1]), action))
        if run:
            self._continue()

    def _watchdog_action(self) -> str:
        """Return what the watchdog makes the guest do when it fires; empty without a watchdog."""
        watchdog = None if self.spec is None else self.spec.guest.watchdog
        if watchdog is Watchdog.RESET:
            return "reboot"
        panics = watchdog is Watchdog.INJECT_NMI and _NMI_PANIC in self._words()
        return "panic" if panics or watchdog is Watchdog.POWEROFF else ""

    def _continue(self) -> None:
        self.never_ran = False
        self._resumed_at = asyncio.get_running_loop().time()
        if self._halted_at is not None:
            self.behind_s += self._resumed_at - self._halted_at
        self._arm()

    def _halt(self) -> None:
        self.catch_up()
        self._guest_s = self._guest_time_s()
        if self._resumed_at is not None:
            self._halted_at = asyncio.get_running_loop().time()
        self._resumed_at = None
        self._disarm()

    def _guest_time_s(self) -> float:
        if self._resumed_at is None:
            return self._guest_s
        return self._guest_s + asyncio.get_running_loop().time() - self._resumed_at

    def _arm(self) -> None:
        self._disarm()
        if self._due and self._resumed_at is not None:
            due_s = min(self._due)[0]
            delay_s = max(0.0, due_s - self._guest_time_s())
            self._timer = asyncio.get_running_loop().call_later(delay_s, self._act)

    def _disarm(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _act(self) -> None:
        """Execute the guest's next scheduled action."""
        _, outcome = min(self._due)
        if outcome in ("reboot", "restart"):
            self.reset()
        elif outcome == "panic":
            self.end(ObservedPower.CRASHED)
        else:
            if outcome.startswith(_PRINT):
                self.console.append(outcome.removeprefix(_PRINT))
            self.end(ObservedPower.SHUT_OFF)


def check_generation(domain: SimulatedDomain, generation: int) -> None:
    """Raise GenerationMismatch for another generation, and for a foreign domain."""
    if domain.vm_id is None:
        raise GenerationMismatch(f"domain {domain.name!r} is not managed by NovaCron")
    if domain.generation != generation:
        raise GenerationMismatch(
            f"domain {domain.name!r} has generation {domain.generation}, not {generation}"
        )


def active(domain: SimulatedDomain) -> SimulatedDomain:
    """Return a running or paused domain. Raises HypervisorError for any other."""
    if not domain.is_active():
        raise HypervisorError(f"domain {domain.name!r} is not running")
    return domain
