"""Sends the vault what differs between the disks of a VM and their last copy, part by part.

It compares checksums, so it needs no snapshot and no marks, and is right whatever has happened to
the disks in between.
"""

import hashlib
import shutil
import time
from typing import Any, Dict, Iterator, Optional, Tuple

from vault.importer import frames
from vault.importer.formats.described import Described, Image
from vault.importer.found_vms import NO_QEMU_NBD
from vault.importer.frames import PART_BYTES, SUM_BYTES, SourceRequestFailed
from vault.importer.host import OFF, UNKNOWN, Host, VmState
from vault.importer.nbd_export import NbdExport, Reply
from vault.importer.vault_link import VaultLink

# The holes of so many parts are asked for at once.
WINDOW_PARTS = 1024
REPORT_PERIOD_S = 0.5
# A guest that writes moves its image's tables under the reader, which fails a read now and then.
# More errors than this are those of a storage.
READ_ERRORS_MAX = 256
_ZEROS = bytes(PART_BYTES)


def copy_disks(host: Host, order: Dict[str, Any], link: VaultLink) -> Dict[str, Any]:
    """Send all disks of the order, and return whether the copy is not crash-consistent."""
    key, is_final = order["key"], order["at_rest"]
    if host.uses_qemu_nbd and shutil.which("qemu-nbd") is None:
        raise SourceRequestFailed(NO_QEMU_NBD)
    before = poll(host, key)
    images = find_images(host, order, before)
    # A poll reads the power state and then the stamp. Only a second poll shows that the guest was
    # off while it had this stamp.
    is_off = _is_off(host, before) and _stayed_off(host, before, poll(host, key))
    if is_final and not is_off:
        raise SourceRequestFailed(
            f"{before.name} is not confirmed off, so the final copy cannot be taken"
        )
    if not (is_off or host.uses_qemu_nbd):
        raise SourceRequestFailed(f"{before.name} is not off, so its host has locked its disks")
    for disk in order["disks"]:
        sums, image = link.receive(frames.SUMS), images[disk["ref"]]
        export = _open(image, is_final, is_off) if host.uses_qemu_nbd else host.open_disk(image)
        try:
            DiskSender(link, export, disk, sums, tolerates_errors=not is_off).send()
        finally:
            export.close()
    if not is_off:
        return {"many_moments": True}
    after = poll(host, key)
    is_off = _stayed_off(host, before, after)
    if is_final and not is_off:
        raise SourceRequestFailed(f"{before.name} was started or written to during the final copy")
    if is_final and _options(find_images(host, order, after)) != _options(images):
        raise SourceRequestFailed(f"the disks of {before.name} changed during the final copy")
    return {"many_moments": not is_off}


def poll(host: Host, key: str) -> VmState:
    state = host.states([key]).get(key)
    if state is None:
        raise SourceRequestFailed(f"it no longer has the VM {key}")
    return state


def _is_off(host: Host, state: VmState) -> bool:
    return state.power == OFF if host.has_guests else state.power == UNKNOWN and bool(state.stamp)


def _stayed_off(host: Host, before: VmState, after: VmState) -> bool:
    # ESXi keeps few events, and may forget the last start during a long copy.
    is_forgotten = not (host.uses_qemu_nbd or after.stamp)
    return _is_off(host, after) and (after.stamp == before.stamp or is_forgotten)


def _options(images: Dict[str, Image]) -> Dict[str, Any]:
    return {ref: image.options for ref, image in images.items()}


def find_images(host: Host, order: Dict[str, Any], state: VmState) -> Dict[str, Image]:
    """Return the images by ref, if the VM has those of the order. Raises SourceRequestFailed."""
    for code, message in state.obstacles:
        if code in ("container", "other_node", "unreadable"):
            raise SourceRequestFailed(f"{state.name} cannot be copied: {message}")
    host.prepare([order["key"]])
    described: Described = host.describe(order["key"])
    asked = {disk["ref"] for disk in order["disks"]}
    obstacles = [each["message"] for each in described.vm.get("obstacles", ())]
    if obstacles and (order["at_rest"] or not asked <= set(described.images)):
        raise SourceRequestFailed(f"{state.name} cannot be copied: {'; '.join(obstacles)}")
    present = set(described.images) | {disk["ref"] for disk in described.vm.get("disks", ())}
    if not asked <= set(described.images) or (order["at_rest"] and asked != present):
        now, then = (", ".join(sorted(refs)) or "none" for refs in (present, asked))
        raise SourceRequestFailed(
            f"{state.name} has the disks {now} now, not {then}: import it again"
        )
    return described.images


def _open(image: Image, is_final: bool, is_off: bool) -> NbdExport:
    """Open an image. Only the last copy locks it: no other one may keep a guest from starting."""
    if is_final:
        return NbdExport(image.options)
    options = _shared(image.options)
    if not is_off:
        # A guest may write past the page cache. What a reader leaves there at the same moment can
        # stay behind, and the last copy would take it for the disk's content.
        try:
            return NbdExport(options, "--cache=none")
        except SourceRequestFailed:
            pass  # its file system cannot do that, and then no guest does
    return NbdExport(options)


def _shared(options: Any) -> Any:
    """Return QEMU's options of an image, with no lock on any of its nodes."""
    if not isinstance(options, dict):
        return options
    nodes = {name: _shared(value) for name, value in options.items()}
    return {**nodes, "read-only": True, "force-share": True} if "driver" in nodes else nodes


class DiskSender:
    """Sends one disk. With ``tolerates_errors``, an unreadable part stays as in the last copy."""

    def __init__(
        self,
        link: VaultLink,
        export: NbdExport,
        disk: Dict[str, Any],
        sums: bytes,
        tolerates_errors: bool,
    ) -> None:
        self._link = link
        self._export = export
        self._ref: str = disk["ref"]
        self._size: int = disk["size_bytes"]
        self._sums = sums
        self._errors_left = READ_ERRORS_MAX if tolerates_errors else 0
        self._run_kind, self._run_count = frames.SAME, 0
        self._sent_s = time.monotonic()

    def send(self) -> None:
        if self._export.size > self._size:
            sizes = f"{self._export.size} bytes, more than {self._size}"
            raise SourceRequestFailed(f"disk {self._ref} has grown to {sizes}: import the VM again")
        for number, reply in self._read_parts():
            if reply is None:
                self._count(frames.ZEROS)
            elif reply.error:
                self._tolerate_error(number, reply.error)
            else:
                self._send_part(number, reply.data)
        self._end_run()

    def _read_parts(self) -> Iterator[Tuple[int, Optional[Reply]]]:
        """Yield each part's number, and what was read of it; holes are not read."""
        count, size = frames.count_parts(self._size), self._export.size
        for first in range(0, count, WINDOW_PARTS):
            after = min(first + WINDOW_PARTS, count)
            extents = self._export.data_extents(first * PART_BYTES, min(after * PART_BYTES, size))
            with_data = {
                number
                for start, end in extents
                for number in range(start // PART_BYTES, frames.count_parts(end))
            }
            offsets = (number * PART_BYTES for number in sorted(with_data))
            replies = self._export.read((at, min(PART_BYTES, size - at)) for at in offsets)
            for number in range(first, after):
                yield number, next(replies) if number in with_data else None

    def _tolerate_error(self, number: int, error: str) -> None:
        if not self._errors_left:
            remedy = "check the image and its storage"
            raise SourceRequestFailed(
                f"disk {self._ref} cannot be read at {number} MiB ({error}): {remedy}"
            )
        self._errors_left -= 1
        self._count(frames.SAME)

    def _send_part(self, number: int, data: bytearray) -> None:
        if _ZEROS.startswith(data):
            self._count(frames.ZEROS)
            return
        data += bytes(min(PART_BYTES, self._size - number * PART_BYTES) - len(data))
        digest = hashlib.sha256(data).digest()
        if digest == self._sums[number * SUM_BYTES : (number + 1) * SUM_BYTES]:
            self._count(frames.SAME)
        else:
            self._end_run()
            self._link.send(frames.DATA, digest, data)

    def _count(self, kind: bytes) -> None:
        if kind != self._run_kind or time.monotonic() > self._sent_s + REPORT_PERIOD_S:
            self._end_run()
        self._run_kind = kind
        self._run_count += 1

    def _end_run(self) -> None:
        if self._run_count:
            self._link.send(self._run_kind, frames.COUNT.pack(self._run_count))
        self._run_count, self._sent_s = 0, time.monotonic()
