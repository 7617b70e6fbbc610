"""Stores the result of the KVM probe for the rest of the boot, and repeats a failed probe."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from pathlib import Path
from typing import Protocol

import msgspec
from msgspec import Struct

from agent.config import HypervisorConfig
from shared.errors import HypervisorError
from shared.parts.virtualization import EMULATION, KVM, KvmCause, KvmFinding
from shared.runtime.retry import backoff_delays

log = logging.getLogger(__name__)

# libvirtd may be away when the agent starts.
RETRY_S = 5.0
# A failure may be temporary: the node was busy, or a kernel module was loaded since. A failing
# probe takes five seconds of one CPU.
PROBE_AGAIN_S = 600.0
PROBE_AGAIN_MAX_S = 6 * 3600.0

_SETTLED = (KvmCause.WORKS, KvmCause.SET)


class ProbesKvm(Protocol):
    async def kvm(self) -> KvmFinding: ...

    async def probe_again(self) -> KvmFinding: ...


class ProbeResult(Struct, frozen=True):
    """The result of a probe, valid for its boot. Agents before 0.5 wrote no ``kvm``.

    They also wrote "qemu" wherever a test kernel was missing, which proves nothing.
    """

    boot_id: str
    virtualization: str
    kvm: KvmFinding | None = None


def probe_file(state_dir: Path) -> Path:
    return state_dir / "virtualization.json"


def read_finding(path: Path, boot_id: str) -> KvmFinding | None:
    """Return the result from this boot; None if the file is missing or damaged, which repeats the
    probe.
    """
    try:
        result = msgspec.json.decode(path.read_bytes(), type=ProbeResult)
    except (OSError, msgspec.DecodeError):
        return None
    if result.boot_id != boot_id:
        return None
    if result.kvm is None and result.virtualization == KVM:
        detail = "a guest booted under KVM"
        return KvmFinding(virtualization=KVM, cause=KvmCause.WORKS, detail=detail)
    return result.kvm


def set_finding(config: HypervisorConfig) -> KvmFinding | None:
    """Return the result that the configuration sets; None when the node must probe."""
    if config.virtualization == "auto" and config.probe_kvm:
        return None
    kind = KVM if config.virtualization == "kvm" else EMULATION
    key = "probe_kvm" if config.virtualization == "auto" else "virtualization"
    detail = f"set by {key} in the agent's configuration; not probed"
    return KvmFinding(virtualization=kind, cause=KvmCause.SET, detail=detail)


def known_finding(config: HypervisorConfig, path: Path, boot_id: str) -> KvmFinding | None:
    """Return the result set by the configuration, or else found in this boot."""
    decided = set_finding(config)
    if decided is not None:
        return decided
    found = read_finding(path, boot_id)
    return None if found is None or found.cause is KvmCause.SET else found


async def store_and_reprobe(
    driver: ProbesKvm, state_dir: Path, boot_id: str, asked: asyncio.Event
) -> None:
    """Store the driver's result. While KVM does not work, probe again periodically and when
    ``asked``.
    """
    path = probe_file(state_dir)
    found = await _first_finding(driver)
    _record_finding(path, boot_id, found)
    delays = backoff_delays(PROBE_AGAIN_S, PROBE_AGAIN_MAX_S)
    while found.cause not in _SETTLED:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(next(delays)):
                await asked.wait()
        asked.clear()
        try:
            found = await driver.probe_again()
        except HypervisorError as error:
            log.warning("the KVM probe failed to run: %s", error)
            continue
        _record_finding(path, boot_id, found)


async def _first_finding(driver: ProbesKvm) -> KvmFinding:
    while True:
        try:
            return await driver.kvm()
        except HypervisorError:
            await asyncio.sleep(RETRY_S)


def _record_finding(path: Path, boot_id: str, found: KvmFinding) -> None:
    if found.virtualization == KVM:
        log.info("guests run under KVM: %s", found.detail)
    else:
        log.warning("guests are emulated: %s", found.detail)
    result = ProbeResult(boot_id=boot_id, virtualization=found.virtualization, kvm=found)
    path.write_bytes(msgspec.json.encode(result))
