"""Keeps guests' UEFI variables in the control plane: the entries that they boot by, above all.

libvirt has them in a file of the node. A guest that was installed from a CD often boots only by its
entry, so on another node, and from a backup, it needs them again.
"""

from __future__ import annotations

import asyncio
import logging
import zlib
from collections.abc import Callable

from msgspec.structs import replace

from agent.hypervisor.port import Hypervisor
from shared.errors import NovacronError
from shared.messages.protocol import Desired, VmReport
from shared.parts.spec_parts import Firmware
from shared.text.units import KIB, MIB

log = logging.getLogger(__name__)

PERIOD_S = 60.0
# Those of a guest take 2 kB, with Secure Boot's lists of keys 7 kB. Fifty of this size fit into one
# message, and into one write.
PACKED_BYTES_MAX = 16 * KIB
# The firmware's file has half a MiB.
BYTES_MAX = 4 * MIB


class UefiVariableWatcher:
    def __init__(
        self,
        hypervisor: Hypervisor,
        desired: Callable[[], dict[str, Desired]],
        is_paused: Callable[[str], bool],
        report_again: Callable[[str], None],
    ) -> None:
        """``desired`` returns the desired states of the node's VMs by id; ``report_again(vm_id)``
        is called when a guest has changed its variables.
        """
        self._hypervisor = hypervisor
        self._desired = desired
        self._is_paused = is_paused
        self._report_again = report_again
        self._seen: dict[str, float] = {}
        self._packed: dict[str, bytes] = {}

    async def run(self) -> None:
        """Poll for changes until cancelled."""
        while True:
            try:
                await self._check()
            except NovacronError as error:
                log.warning("cannot read the guests' UEFI variables: %s", error)
            await asyncio.sleep(PERIOD_S)

    def record_report(self, report: VmReport) -> VmReport:
        """Return an outgoing report with the VM's variables, if the control plane lacks them."""
        packed, desired = self._packed.get(report.vm_id), self._desired().get(report.vm_id)
        if packed is not None and desired is not None and desired.uefi_restored:
            # They are from before the restore; the file is read again after the start.
            del self._packed[report.vm_id]
            self._seen.pop(desired.domain_name, None)
            return report
        if packed is None or desired is None or zlib.crc32(packed) == desired.uefi_sum:
            return report
        return replace(report, uefi_variables=packed)

    async def _check(self) -> None:
        guests = {
            desired.domain_name: vm_id
            for vm_id, desired in self._desired().items()
            if desired.spec.boot.firmware is Firmware.UEFI
            # Until a guest runs on its new node, the file there has none of its variables.
            and desired.migration is None
            # Nor has one whose variables are restored, until its next start.
            and not desired.uefi_restored
            and not self._is_paused(vm_id)
        }
        self._seen = {name: self._seen.get(name, 0.0) for name in guests}
        self._packed = {
            vm_id: self._packed[vm_id] for vm_id in guests.values() if vm_id in self._packed
        }
        if not guests:
            return
        for name, found in (await self._hypervisor.uefi_variables(self._seen)).items():
            self._seen[name] = found.written_at
            packed = zlib.compress(found.content)
            if len(packed) > PACKED_BYTES_MAX:
                log.warning("%s has too many UEFI variables: they are kept here only", name)
                continue
            self._packed[guests[name]] = packed
            self._report_again(guests[name])


async def put_uefi_variables(hypervisor: Hypervisor, desired: Desired) -> None:
    """Give a VM the variables that its guest had elsewhere, or that belong to its restored disks.

    Raises HypervisorError if they cannot be written: a guest that started without them would have
    others soon, and the record as well.
    """
    if not desired.uefi_variables:
        return
    try:
        content = zlib.decompressobj().decompress(desired.uefi_variables, BYTES_MAX)
    except zlib.error as error:
        log.error("%s starts without its UEFI variables: %s", desired.name, error)
        return
    await hypervisor.put_uefi_variables(desired.domain_name, content)
