"""Collects what a reader finds out about one VM, with all its faults, and makes the result."""

import base64
import contextlib
import re
from typing import Any, Callable, Dict, Iterator, List, Optional

from vault.importer.formats import losses
from vault.importer.formats.definition_text import bad_definition
from vault.importer.formats.described import Described, Image, Unfit
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.losses import Loss
from vault.importer.formats.partition_table import guess_system
from vault.importer.formats.source_file import guid_bytes, real_path

SATA = "sata"
# Far more than a VM here can have. It bounds the work and the answer for a hostile definition.
_ITEMS_MAX = 64
_TEXT_MAX = 1000
_UNPRINTABLE = re.compile(r"[\x00-\x1f\x7f-\x9f\ud800-\udfff]")
_VCPUS_MAX, _MEMORY_MIB_MAX, _SLOT_MAX = 2**16, 2**32, 8191
_NIC_MODELS = {
    "virtio": "virtio-net",
    "vmxnet3": "vmxnet3",
    "e1000e": "e1000e",
    "e1000": "e1000",
    "8254": "e1000",
}


def printable(value: Any) -> Any:
    """Return a value without long texts, and with escapes for what JSON or a terminal mistakes."""
    if isinstance(value, str):
        return _UNPRINTABLE.sub(lambda found: ascii(found.group())[1:-1], value[:_TEXT_MAX])
    if isinstance(value, dict):
        return {name: printable(each) for name, each in value.items()}
    return [printable(each) for each in value] if isinstance(value, list) else value


class Draft:
    """Readers set the public attributes, and add disks in the order of ``FoundVm``."""

    def __init__(self, key: str, name: str, kind: str) -> None:
        self.key = key
        self.name = name
        self.kind = kind
        self.cpu = ""
        self.uefi = False
        self.windows = False
        self.template = False
        self.in_use = False
        self.uefi_variables = b""
        self.tpm_state = b""
        self._fields: Dict[str, Any] = {"vcpus": 0, "sockets": 0, "memory_mib": 0, "uuid": ""}
        self._guessed: List[str] = []
        self._starts: List[bytes] = []
        self._has_disk_ids = False
        self._disks: List[Dict[str, Any]] = []
        self._nics: List[Dict[str, Any]] = []
        self._images: Dict[str, Image] = {}
        self._users: Dict[Any, str] = {}
        self._losses: List[Loss] = []
        self._obstacles: List[Dict[str, str]] = []

    def refuse(self, error: Unfit) -> None:
        obstacle = {"code": error.code, "message": error.message}
        if len(self._obstacles) < _ITEMS_MAX and obstacle not in self._obstacles:
            self._obstacles.append(obstacle)

    @contextlib.contextmanager
    def collecting(self) -> Iterator[None]:
        """Turn Unfit into an obstacle, so that the reader goes on and finds the other faults."""
        try:
            yield
        except Unfit as error:
            self.refuse(error)

    def lose(self, loss: Loss, applies: object = True) -> None:
        if applies and len(self._losses) < _ITEMS_MAX and loss not in self._losses:
            self._losses.append(loss)

    def set_size(self, vcpus: int, memory_mib: int, vcpus_per_socket: int) -> None:
        """``vcpus_per_socket`` is 0 if the definition does not tell."""
        if 0 < vcpus <= _VCPUS_MAX and 0 < memory_mib <= _MEMORY_MIB_MAX:
            sockets = -(-vcpus // vcpus_per_socket) if vcpus_per_socket else 0
            self._fields.update(vcpus=vcpus, sockets=sockets, memory_mib=memory_mib)
        else:
            self.refuse(bad_definition("has no valid CPU count or memory size"))

    def set_uuid(self, text: str, swapped: bool = False) -> None:
        """``swapped``: the guest sees the bytes of each of the first three groups in reverse."""
        digits = re.sub(r"[-{}\s]", "", text)
        if re.fullmatch(r"[0-9a-fA-F]{32}", digits):
            seen = guid_bytes(digits).hex() if swapped else digits.lower()
            self._fields["uuid"] = re.sub(r"(.{8})(.{4})(.{4})(.{4})", r"\1-\2-\3-\4-", seen)
        elif digits:
            self.refuse(bad_definition(f"has the invalid UUID {text!r}"))

    def guess_system(self, firmware: bool, system: bool) -> None:
        """Take what the definition does not name from the disks that were added."""
        guess = guess_system(self._starts)
        if firmware:
            self.uefi = guess.uefi
            self._guessed.append("firmware")
        if system:
            self.windows = guess.windows
            self._guessed.append("system")

    def check_architecture(self, name: str) -> None:
        if name not in ("", "x86_64", "i686", "i386"):
            message = f"it is a VM for {name}, and nodes run x86-64 guests only: reinstall it"
            self.refuse(Unfit("architecture", message))

    def refuse_suspended(self) -> None:
        message = "it is suspended, and its memory cannot be imported: resume it, and shut it down"
        self.refuse(Unfit("suspended", message))

    def refuse_encrypted(self) -> None:
        self.refuse(Unfit("encrypted", "it is encrypted: remove the encryption at the source"))

    def refuse_shared(self, ref: str) -> None:
        message = f"other VMs may write to its disk {ref}: detach the disk, or stop sharing it"
        self.refuse(Unfit("shared_disk", message))

    def add_disk(
        self,
        ref: str,
        place: str,
        controller: str,
        bus: str,
        read: Callable[[], Disk],
        has_id: bool = True,
    ) -> None:
        """Add a disk; if ``read`` raises Unfit, it comes with that obstacle and has no image.

        ``has_id``: Linux has a name for it under /dev/disk/by-id.
        """
        self._has_disk_ids |= has_id
        if len(self._disks) >= _ITEMS_MAX:
            self.refuse(bad_definition(f"has more than {_ITEMS_MAX} disks"))
            return
        ref = printable(ref)
        if any(each["ref"] == ref for each in self._disks):
            self.refuse(bad_definition(f"has two disks called {ref}"))
            return
        found: Dict[str, Any] = {"ref": ref, "place": place, "controller": controller, "bus": bus}
        self._disks.append(found)
        try:
            disk = read()
            self._check_used_once(ref, disk.image)
        except Unfit as error:
            self.refuse(Unfit(error.code, f"disk {ref}: {error.message}"))
            return
        image = self._images[ref] = disk.image
        self._starts.append(disk.start)
        found.update(format=image.format, size_bytes=image.size_bytes, used_bytes=image.used_bytes)
        self.lose(losses.SNAPSHOTS, disk.snapshots)

    def _check_used_once(self, ref: str, image: Image) -> None:
        """Disks from two storages can have one base name, and would then be one file here."""
        if not image.paths:
            return
        options, offset = image.options, 0
        while "file" in options:
            options, offset = options["file"], offset + options.get("offset", 0)
        other = self._users.setdefault((real_path(image.paths[0]), offset), ref)
        if other != ref:
            raise Unfit(
                "bad_definition",
                f"it has the same file as disk {other}, {image.paths[0]}: give each disk a "
                "uniquely named file, and correct the definition",
            )

    def add_nic(
        self, card: str, network: str, mac: str, slot: Optional[int] = None, guest_name: str = ""
    ) -> None:
        """With ``slot`` the card keeps its name; else ``guest_name`` is the old one, if known."""
        if len(self._nics) >= _ITEMS_MAX:
            self.refuse(bad_definition(f"has more than {_ITEMS_MAX} network cards"))
            return
        models = (ours for word, ours in _NIC_MODELS.items() if card.lower().startswith(word))
        model = next(models, "")
        self.lose(losses.CARD_MODEL.of(card), not model)
        digits = re.sub(r"[-:.]", "", mac.strip().lower())
        if digits and not re.fullmatch(r"[0-9a-f]{12}", digits):
            self.refuse(bad_definition(f"has the invalid MAC address {mac!r}"))
            digits = ""
        else:
            self.lose(losses.MAC.of(len(self._nics) + 1), not digits)
        if slot is not None and not 1 <= slot <= _SLOT_MAX:
            slot = None
        nic = {"card": card, "model": model or "e1000", "network": network, "slot": slot}
        nic.update(mac=":".join(re.findall("..", digits)), guest_name=guest_name, link="up")
        self._nics.append(nic)

    def disconnect_nic(self, label: object, applies: object) -> None:
        """Mark the last NIC as down. A control plane that preserves the state drops the loss."""
        if applies:
            self._nics[-1]["link"] = "down"
            self.lose(losses.LINK_DOWN.of(label))

    def _lose_devices(self) -> None:
        first = self._disks[0] if self._disks else {}
        if first.get("bus") == SATA and SATA not in first["controller"].lower():
            loss = losses.WINDOWS_CONTROLLER if self.windows else losses.LINUX_CONTROLLER
            self.lose(loss.of(first["controller"] or "unknown"))
        self.lose(losses.DISK_IDS, self._has_disk_ids and not self.windows)
        self.lose(losses.WINDOWS_ADDRESSES, self.windows and self._nics)
        for position, nic in enumerate(self._nics, start=1):
            # Without a slot, a PCIe card gets the next port here, and its name from that.
            by_port = f"enp{position}s0" if nic["model"] in ("virtio-net", "e1000e") else None
            name_here = by_port if nic["slot"] is None else f"ens{nic['slot']}"
            if self.windows:
                nic["guest_name"] = ""
            elif nic["slot"] is not None and not nic["guest_name"]:
                self.lose(losses.CARD_NAME.of(f"{position}, unless it is {name_here}"))
            elif nic["guest_name"] != name_here:
                self.lose(losses.CARD_NAME.of(nic["guest_name"] or position))

    def finish(self) -> Described:
        if not self._disks and not self._obstacles:
            self.refuse(Unfit("no_disk", "it has no disk to copy: create a new VM here instead"))
        self.lose(losses.TEMPLATE, self.template)
        self._lose_devices()
        vm = printable(
            {
                "key": self.key,
                "name": self.name,
                "kind": self.kind,
                "cpu": self.cpu,
                "firmware": "uefi" if self.uefi else "bios",
                "windows": self.windows,
                "guessed": self._guessed,
                "template": self.template,
                "disks": self._disks,
                "nics": self._nics,
                "losses": [dict(loss._asdict()) for loss in self._losses],
                "obstacles": self._obstacles,
                **self._fields,
            }
        )
        vm["uefi_variables"] = base64.b64encode(self.uefi_variables).decode()
        vm["tpm_state"] = base64.b64encode(self.tpm_state).decode()
        return Described(vm, self._images, self.in_use)
