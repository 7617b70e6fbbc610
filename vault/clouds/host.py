"""Defines what both providers have in common as import sources, and the copy of their snapshots.

No provider has a lock against a start. An import puts ``LOCK_TAG`` on the instance.
"""

from __future__ import annotations

import abc
from collections.abc import Iterable
from typing import Any

from vault.clouds.patience import retried
from vault.clouds.pieces import Pieces
from vault.importer.disk_copy import DiskSender, find_images, poll
from vault.importer.formats import losses
from vault.importer.formats.described import Described, Image
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.draft import Draft
from vault.importer.frames import SUMS, SourceRequestFailed
from vault.importer.host import OFF, Host
from vault.importer.main import Order
from vault.importer.vault_link import VaultLink

LOCK_NOTE = "moved to NovaCron: do not start"
ADDRESSES = losses.Loss(
    "its IP and MAC addresses",
    "it gets new ones, and the provider's security groups no longer apply: change DNS records, and "
    "set firewall rules here",
)


class CloudHost(Host):
    """Its methods may also raise the errors of ``CloudApi``."""

    uses_qemu_nbd = False
    poll_s = 1.0

    def __init__(self) -> None:
        self._terminated: set[str] = set()

    def is_gone(self, key: str) -> bool:
        """Absence proves nothing: providers omit and deny instances that exist."""
        return key in self._terminated

    @abc.abstractmethod
    def check(self) -> None:
        """Log in, and check that the hosts for a transfer may be called."""

    @abc.abstractmethod
    def open_snapshot(self, artifact_id: str, key: str, ref: str) -> Any:
        """Wait for the snapshot of a disk; return a reader with the methods of ``NbdExport``."""

    @abc.abstractmethod
    def upload(self, artifact_id: str, pieces: Pieces) -> None:
        """Fill an artifact unless it is complete, and return once the provider has accepted it."""


def add_disk(draft: Draft, ref: str, place: str, controller: str, bus: str, size: int) -> None:
    draft.add_disk(ref, place, controller, bus, lambda: Disk(Image("raw", size, None, {}, [])))


def finish(draft: Draft, card: str, networks: Iterable[str]) -> Described:
    """Return a VM with virtio NICs: kernels for clouds often lack the drivers of emulated ones."""
    draft.lose(ADDRESSES)
    draft.lose(losses.UEFI_VARIABLES.of("they stay at the provider"), draft.uefi)
    described = draft.finish()
    described.vm["nics"] = [{"card": card, "model": "virtio-net", "network": n} for n in networks]
    return described


def copy_snapshots(host: CloudHost, order: Order, link: VaultLink) -> dict[str, Any]:
    key, snapshots, is_final = order["key"], order["snapshots"], order["at_rest"]
    if lacking := [disk["ref"] for disk in order["disks"] if disk["ref"] not in snapshots]:
        raise SourceRequestFailed(f"no snapshot was taken of {', '.join(lacking)}: import it again")
    stamp = retried(lambda: _stamp_at_rest(host, order)) if is_final else ""
    for disk in order["disks"]:
        sums = link.receive(SUMS)
        export = host.open_snapshot(snapshots[disk["ref"]], key, disk["ref"])
        try:
            DiskSender(link, export, disk, sums, tolerates_errors=False).send()
        finally:
            export.close()
    if is_final and retried(lambda: _stamp_at_rest(host, order)) != stamp:
        raise SourceRequestFailed(f"{key} was started during the final copy")
    return {"many_moments": False}


def _stamp_at_rest(host: CloudHost, order: Order) -> str:
    """Return the stamp of an instance that is off, and has exactly the disks of the order."""
    state = poll(host, order["key"])
    if state.power != OFF:
        raise SourceRequestFailed(f"{state.name} is not off, so this is no final copy")
    find_images(host, order, state)
    return state.stamp
