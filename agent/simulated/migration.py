"""Simulates a migration between two nodes, with the outcomes of libvirt 9.0.

libvirt and QEMU run a migration, so it continues when the agent that started it is gone. If a relay
breaks between the destination's resume and libvirt's message about it, the source resumes the guest
as well.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from agent.hypervisor.port import MigrationParameters, Transfer
from agent.simulated.fabric import MigrationEnd, SimulatedFabric, SimulatedRelay
from agent.simulated.guest import SimulatedDomain
from agent.simulated.storage import VolumeContent
from shared.errors import HypervisorError
from shared.journals.migration import MigrationFigures
from shared.model import ObservedPower
from shared.parts.spec_parts import Firmware
from shared.parts.virtualization import KVM
from shared.text.units import MIB


class SimulatedMigration:
    """One running migration; ``done`` completes with it, or raises libvirt's error."""

    def __init__(
        self,
        fabric: SimulatedFabric,
        source: MigrationEnd,
        domain: SimulatedDomain,
        relay: SimulatedRelay,
        outgoing: MigrationParameters,
    ) -> None:
        self._fabric = fabric
        self._source = source
        self._domain = domain
        self._relay = relay
        self._outgoing = outgoing
        self._destination = fabric.nodes[relay.destination]
        self._arrival: SimulatedDomain | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._replied = self._is_stuck = False
        self._throttle_percent = self._paused_ms = 0
        self._downtime_before_ms = domain.max_downtime_ms
        self._stalled_since: float | None = None
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.done.add_done_callback(lambda done: done.exception())
        self.began_s = asyncio.get_running_loop().time()
        relay.migration, relay.dialled = self, outgoing.address
        domain.migration = self
        self._after(fabric.times.prepare_s, self._prepared)

    @property
    def domain_name(self) -> str:
        return self._domain.name

    @property
    def switched(self) -> bool:
        """Return whether the guest has continued on the destination."""
        return self._arrival is not None and not self._arrival.incoming

    def transfer(self) -> Transfer:
        """Return the progress; all values are 0 until the destination is ready."""
        spec = self._outgoing.definition.spec
        if self._arrival is None:
            return Transfer(
                bytes_done=0, bytes_total=0, bytes_remaining=0, iteration=0, bytes_per_s=0.0
            )
        times, total = self._fabric.times, spec.memory_mib * MIB
        elapsed_s = asyncio.get_running_loop().time() - self.began_s - times.prepare_s
        # Memory that changes meanwhile is sent again: one byte is left until the switchover.
        done = min(total - 1, int(total * elapsed_s / times.transfer_s))
        return Transfer(
            bytes_done=done,
            bytes_total=total,
            bytes_remaining=total - done,
            iteration=1 + int(elapsed_s / times.transfer_s) if self._is_outrun() else 1,
            bytes_per_s=total / times.transfer_s,
            throttle_percent=self._throttle_percent,
        )

    def abort(self, why: str) -> None:
        """Abort the migration; this is impossible once the destination has to complete it."""
        if not (self.switched or self._is_stuck):
            self._fail(why)

    def relay_broke(self) -> None:
        if self.done.done():
            return
        if not self.switched:
            self._fail("the connection to the destination broke")
        elif not self._replied:
            # libvirt 9.0 treats this as a failure, and resumes the guest here as well.
            self._finish("the connection to the destination broke")
            self._resume_here()

    def source_libvirtd_died(self) -> None:
        """End the job with its daemon; after the switchover, the guest here stays paused."""
        if not self.done.done() and not self.switched:
            self._drop_arrival()
            if self._domain.is_active():
                self._domain.resume_after_failure(resumed_by_libvirt=False)
        self._finish("the source's libvirtd died")

    def destination_libvirtd_died(self) -> None:
        if not self.switched:
            self._drop_arrival()
        self.relay_broke()

    def guest_ended(self) -> None:
        """Fail if the domain on one of the two nodes has stopped during the migration."""
        if self.done.done() or self.switched:
            return
        self._fail("the domain stopped during its migration")

    def _prepared(self) -> None:
        if not self._reachable(self._prepared):
            return
        if not self._destination.libvirtd_runs:
            self._fail("the destination's libvirtd does not answer")
            return
        name = self._domain.name
        if name in self._destination.domains:
            self._fail(f"a domain {name!r} already exists there")
            return
        missing = self._missing_volumes()
        if missing:
            self._fail(f"the destination has no volume {missing[0]!r}")
            return
        try:
            self._arrival = self._destination.receive(self._outgoing.definition)
        except HypervisorError as error:
            self._fail(str(error))
            return
        self._arrival.migration = self
        self._arrival.virtualization = self._domain.virtualization
        self._after(self._fabric.times.transfer_s, self._switch)

    def _is_outrun(self) -> bool:
        """Return whether the guest writes more than the allowed pause can carry."""
        domain = self._domain
        return self._needed_ms() > domain.max_downtime_ms and domain.power is ObservedPower.RUNNING

    def _needed_ms(self) -> int:
        return self._domain.needs_pause_ms * (100 - self._throttle_percent) // 100

    def _switch(self) -> None:
        if not self._reachable(self._switch):
            return
        times = self._fabric.times
        if self._is_outrun():
            if self._outgoing.auto_converge and self._domain.virtualization == KVM:
                self._throttle_percent = min(99, max(20, self._throttle_percent + 10))
            self._after(times.transfer_s, self._switch)
        elif self._source.tpms.is_dead(self._domain.uuid):
            self._fail("tpm-emulator: could not get the TPM's state")
        else:
            self._paused_ms = min(self._needed_ms(), self._domain.max_downtime_ms)
            self._domain.pause_for_switchover()
            self._after(times.switch_s - times.stays_s, self._persist)

    def _persist(self) -> None:
        if not self._reachable(self._persist):
            return
        assert self._arrival is not None, "_prepared() came first"
        if self._arrival.hangs:
            self._is_stuck = True
            return
        self._source.tpms.send(self._domain.uuid, self._destination.tpms)
        self._arrival.stays = True
        self._after(self._fabric.times.stays_s, self._resume)

    def _resume(self) -> None:
        if not self._reachable(self._resume):
            return
        assert self._arrival is not None, "_prepared() came first"
        self._copy_disks()
        name = self._domain.name
        if name in self._source.uefi_variables:
            self._destination.uefi_variables[name] = self._source.uefi_variables[name]
        self._arrival.arrive(self._domain, paused=self._outgoing.paused)
        self._after(self._fabric.times.reply_s, self._reply)

    def _reply(self) -> None:
        if self._reachable(self._reply):
            self._replied = True
            self._after(self._fabric.times.confirm_s, self._confirm)

    def _confirm(self) -> None:
        """Undefine the domain on the source; one with UEFI variables is kept."""
        now_s = asyncio.get_running_loop().time()
        self._source.figures[self._domain.name] = MigrationFigures(
            total_ms=round((now_s - self.began_s) * 1000),
            downtime_ms=max(round(self._fabric.times.switch_s * 1000), self._paused_ms),
            transferred_bytes=self._outgoing.definition.spec.memory_mib * MIB,
        )
        self._finish(None)
        self._source.tpms.files.pop(self._domain.uuid, None)
        if self._outgoing.definition.spec.boot.firmware is Firmware.UEFI:
            self._domain.end(ObservedPower.STOPPED)
        else:
            self._source.forget(self._domain)
            self._source.unflushed_removals[self._domain.name] = self._domain, now_s
        self._source.migration_logs.add(self._domain.name)

    def _reachable(self, again: Callable[[], None]) -> bool:
        """Return whether the two nodes can reach each other; otherwise retry, and fail after
        ``stall_timeout_s``.
        """
        ends = (self._source.address, self._destination.address)
        is_cut = not self.switched and self._fabric.is_cut(self._relay.dialled, *ends)
        if self._fabric.linked(*ends) and not is_cut:
            self._stalled_since = None
            return True
        now_s = asyncio.get_running_loop().time()
        if self._stalled_since is None:
            self._stalled_since = now_s
        if now_s - self._stalled_since >= self._fabric.times.stall_timeout_s:
            self.relay_broke()
        else:
            self._after(1.0, again)
        return False

    def _copy_disks(self) -> None:
        """Copy what the guest has written, with its checkpoints."""
        definition, copied = self._outgoing.definition, self._outgoing.copied
        source, destination = self._source.storage, self._destination.storage
        for disk, file in zip(definition.spec.disks, definition.volumes(), strict=True):
            if disk.name not in copied:
                continue
            content = source.content(file.pool, file.name)
            blocks = dict(content.blocks) if self._outgoing.by_file else source.read(file)
            checkpoints = {name: set(changed) for name, changed in content.checkpoints.items()}
            key = destination.content(file.pool, file.name).key
            destination.contents[file.pool, file.name] = VolumeContent(blocks, checkpoints, key=key)

    def _missing_volumes(self) -> list[str]:
        return [
            file.name
            for file in self._outgoing.definition.volumes()
            if not self._destination.storage.is_whole(file)
        ]

    def _fail(self, why: str) -> None:
        """End with an error before the switchover: the guest resumes here."""
        if self.done.done():
            return
        self._drop_arrival()
        self._finish(why)
        if self._domain.is_active():
            self._resume_here()

    def _resume_here(self) -> None:
        if not self._outgoing.no_resume:
            self._domain.resume_after_failure()

    def _drop_arrival(self) -> None:
        if self._arrival is not None and self._arrival.incoming:
            arrival, self._arrival = self._arrival, None
            arrival.migration = None
            if not arrival.stays:
                self._destination.forget(arrival)
            elif arrival.is_active():
                arrival.end(ObservedPower.STOPPED)

    def _finish(self, why: str | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self.done.done():
            return
        self._domain.migration = None
        self._domain.allow_pause(self._downtime_before_ms)
        if self._arrival is not None:
            self._arrival.migration = None
        if why is None:
            self.done.set_result(None)
        else:
            self.done.set_exception(HypervisorError(why))

    def _after(self, delay_s: float, then: Callable[[], None]) -> None:
        self._timer = asyncio.get_running_loop().call_later(delay_s, then)
