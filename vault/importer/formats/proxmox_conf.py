"""Describes a VM of Proxmox VE from its .conf, or from the output of ``qm config``."""

import contextlib
import functools
import re
from typing import Callable, Dict, List, Optional, Tuple

from vault.importer.formats import disk_files, losses
from vault.importer.formats.definition_text import bad_definition, check_length, number
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.disk_files import Disk
from vault.importer.formats.draft import SATA, Draft
from vault.importer.formats.ovmf_variables import STORE_BYTES, take_variables
from vault.importer.formats.source_file import Place, exists
from vault.importer.formats.swtpm_state import VOLUME_BYTES, take_state

KIND = "Proxmox"
_DRIVE = re.compile(r"(ide|scsi|virtio|sata)([0-9]{1,2})")
# Without a boot order, Proxmox tries the disks in this one.
_BUSES = ("ide", "scsi", "virtio", "sata")
_SCSI = {"virtio-scsi-pci": "virtio-scsi", "virtio-scsi-single": "virtio-scsi", "pvscsi": "pvscsi"}
_CARD = re.compile(r"virtio|e1000.*|vmxnet3|rtl8139|ne2k_.*|pcnet|i825.*")
# net0 to net5 have the slots from this one on; the others are behind a bridge.
_FIRST_SLOT, _SLOTS = 18, 6
_LINKED_CLONE = re.compile(r"([^:]+:[0-9]+/base-[^/]+)/[0-9]+/[^/]+")
_BACKED_UP = re.compile(r"(?m)^[ \t]*#qmdump#map:([^:\s]+):([\w.-]+):")
_LOST_SETTINGS = {
    "hostpci": losses.PASSED_DEVICE,
    "ivshmem": losses.PASSED_DEVICE,
    "usb": losses.USB,
    "audio": losses.SOUND,
    "virtiofs": losses.SHARED_FOLDER,
    "unused": losses.UNUSED_DISK,
    "args": losses.QEMU_OPTIONS,
    "hookscript": losses.HOOK,
    "parent": losses.SNAPSHOTS,
}

Settings = Dict[str, str]


def describe(
    key: str, text: str, path_of: Callable[[str], str], root: Optional[str] = None
) -> Described:
    """``path_of(volume)`` returns a path or an ``rbd:`` string, or raises Unfit. ``root`` is for a
    source of files: disks must be plain files in it, and have no backing files.
    """
    draft = Draft(key, f"vm-{key}", KIND)
    with draft.collecting():
        check_length(len(text))
        settings = _parse(draft, text)
        if root is not None:
            _use_files_of_backup(draft, settings, dict(_BACKED_UP.findall(text)), path_of)
        read = functools.partial(_read_volume, path_of, root)
        _add_machine(draft, settings)
        _add_disks(draft, settings, read)
        _add_nics(draft, settings)
        _add_losses(draft, settings)
        if draft.uefi:
            _add_variables(draft, _properties(settings.get("efidisk0", ""), "file"), read)
        if "tpmstate0" in settings:
            drive = _properties(settings["tpmstate0"], "file")
            take_state(draft, functools.partial(read, drive, VOLUME_BYTES))
        if root is not None:
            _look_up_state_volumes(settings, path_of)
    return draft.finish()


def _use_files_of_backup(
    draft: Draft, settings: Settings, devices: Settings, path_of: Callable[[str], str]
) -> None:
    """Point the drives of an unpacked backup at its files, which are raw and named by ``devices``.

    ``vma extract`` writes disk-DEVICE.raw, and Proxmox Backup Server DEVICE.img.
    """

    def is_there(volume: str) -> bool:
        try:
            return bool(path_of(volume))
        except Unfit:
            return False

    for ref, value in list(settings.items()) if devices else ():
        drive = _properties(value, "file")
        is_excluded = _DRIVE.fullmatch(ref) and drive.get("backup") in ("0", "off", "no", "false")
        has_volume = (ref in devices or is_excluded) and is_there(drive.get("file", ref))
        if ref in devices:
            files = [f"backup:disk-{devices[ref]}.raw", f"backup:{devices[ref]}.img"]
            file = next(filter(is_there, files), None if has_volume else files[0])
            settings[ref] += f",file={file},format=raw" if file else ""
        elif is_excluded and not has_volume:
            draft.lose(losses.NOT_BACKED_UP.of(ref))
            del settings[ref]


def _look_up_state_volumes(settings: Settings, path_of: Callable[[str], str]) -> None:
    """A source of files takes each file that is never looked up for a bare disk."""
    for name in ("efidisk0", "tpmstate0"):
        with contextlib.suppress(Unfit):
            path_of(_properties(settings.get(name, ""), "file").get("file", name))


def _parse(draft: Draft, text: str) -> Settings:
    """Return the present settings, which come before the first section."""
    settings: Settings = {}
    section = ""
    for line_number, line in enumerate(text.lstrip("\ufeff").split("\n"), start=1):
        line = line.strip()
        name, colon, value = line.partition(":")
        if line.startswith("["):
            section = line.lower()
            draft.lose(losses.SNAPSHOTS, not section.startswith(("[pending]", "[special:")))
        elif not line or line.startswith("#"):
            continue
        elif section:
            draft.lose(losses.PENDING, section == "[pending]")
        elif colon and re.fullmatch(r"[a-z][a-z0-9_-]*", name):
            settings[name] = value.strip()
        else:
            draft.refuse(bad_definition(f"has an invalid setting in line {line_number}"))
    return settings


def _properties(value: str, first: str) -> Settings:
    """Parse ``VALUE,NAME=VALUE,...``; the value without a name is called ``first``."""
    parts = (part.strip().partition("=") for part in value.split(",") if part.strip())
    return {name if equals else first: rest if equals else name for name, equals, rest in parts}


def _is_on(value: Optional[str]) -> bool:
    return value in ("1", "on", "yes", "true")


def _add_machine(draft: Draft, settings: Settings) -> None:
    draft.name = settings.get("name") or draft.name
    draft.template = _is_on(settings.get("template"))
    cores = number(settings.get("cores"), 1)
    most = number(settings.get("sockets"), 1) * cores
    memory = _properties(settings.get("memory", ""), "current").get("current")
    draft.set_size(number(settings.get("vcpus"), most), number(memory, 512), cores)
    draft.cpu = _properties(settings.get("cpu", ""), "cputype").get("cputype", "kvm64")
    draft.uefi = settings.get("bios") == "ovmf"
    draft.windows = settings.get("ostype", "").startswith("w")
    draft.set_uuid(_properties(settings.get("smbios1", ""), "").get("uuid", ""))
    draft.check_architecture(settings.get("arch", ""))
    if "vmstate" in settings or settings.get("lock") in ("suspended", "suspending"):
        draft.refuse_suspended()
    if "amd-sev" in settings or "intel-tdx" in settings:
        draft.refuse_encrypted()


def _add_disks(draft: Draft, settings: Settings, read: Callable[[Settings], Disk]) -> None:
    disks: List[Tuple[str, str, Settings]] = []
    drives = [found for found in map(_DRIVE.fullmatch, settings) if found]
    for found in sorted(drives, key=lambda m: (_BUSES.index(m.group(1)), int(m.group(2)))):
        ref = found.group()
        drive = _properties(settings[ref], "file")
        volume = drive.setdefault("file", drive.get("volume", ""))
        if re.search(r"[:/]vm-[0-9]+-cloudinit(\.\w+)?$|:cloudinit$", volume):
            draft.lose(losses.CLOUD_INIT)
        elif drive.get("media") == "cdrom" or volume in ("none", "cdrom"):
            draft.lose(losses.CD.of(volume), volume != "none")
        else:
            disks.append((ref, found.group(1), drive))
    order = _properties(settings.get("boot", ""), "legacy").get("order", "").split(";")
    order.append(settings.get("bootdisk", ""))
    for ref, bus, drive in sorted(disks, key=lambda disk: [*order, disk[0]].index(disk[0])):
        controller = settings.get("scsihw", "lsi") if bus == "scsi" else bus
        ours = "virtio-blk" if bus == "virtio" else _SCSI.get(controller, SATA)
        read_it = functools.partial(read, drive)
        draft.add_disk(ref, drive["file"], controller, ours, read_it, bus != "virtio")
        draft.lose(losses.DISK_SERIAL.of(ref), "serial" in drive or "wwn" in drive)
        draft.lose(losses.RATE_LIMITS, any(re.match("m?bps|iops", name) for name in drive))
        draft.lose(losses.CACHE_MODE.of(drive.get("cache")), drive.get("cache", "none") != "none")
    # Proxmox ignores the setting on all other controllers.
    threaded = ("virtio", "scsi" if settings.get("scsihw") == "virtio-scsi-single" else "")
    threads = sum(bus in threaded and _is_on(drive.get("iothread")) for _, bus, drive in disks)
    draft.lose(losses.IO_THREADS, threads > 1)


def _read_volume(
    path_of: Callable[[str], str],
    root: Optional[str],
    drive: Settings,
    start_bytes: int = disk_files.START_BYTES,
) -> Disk:
    volume = drive.get("file", "")
    if volume.startswith("/dev/"):
        raise Unfit(
            "raw_device",
            f"{volume} is a host device: copy its data to a volume (qm disk import), or detach it",
        )
    if not re.fullmatch(r"(/|[A-Za-z][\w.-]*:).+", volume):
        raise bad_definition(f"has the invalid volume name {volume!r}")
    disk_format = drive.get("format") or disk_files.format_by_suffix(volume) or "raw"
    path, size = path_of(volume), _size(drive.get("size", ""))
    if root is None and path.startswith("/dev/") and not exists(path):
        raise Unfit(
            "inactive",
            f"{volume} could not be activated, so {path} is missing: check its storage "
            "(pvesm status), or move it to other storage (qm disk move)",
        )
    if root is None and path.startswith("rbd:"):
        if not size:
            raise Unfit("bad_definition", f"{volume} has no size: rescan it (qm rescan)")
        return disk_files.rbd_disk(path, size)
    if not path.startswith("/"):
        raise Unfit(
            "unsupported",
            f"{volume} is accessed through {path.partition(':')[0]}, not as a file or device: move "
            "it to other storage (qm disk move)",
        )
    clone = _LINKED_CLONE.fullmatch(volume)
    backing = []
    if clone and root is None:
        backing = [(path_of(clone.group(1)), disk_files.format_by_suffix(clone.group(1)))]
    disk = disk_files.open_disk(Place(path), disk_format, root, backing, start_bytes=start_bytes)
    # On a host the volume is what the guest has. A copy has only this number to be checked by.
    if root is not None and start_bytes < STORE_BYTES and disk.image.size_bytes < size:
        raise Unfit(
            "cut_off",
            f"{path} holds {disk.image.size_bytes} bytes, and its definition says {size}: copy it "
            "again, or correct size= there",
        )
    return disk


def _size(text: str) -> int:
    found = re.fullmatch(r"([0-9]{1,15}(?:\.[0-9]{1,15})?)([KMGT]?)", text)
    size = float(found.group(1)) * 1024 ** ("KMGT".find(found.group(2) or "B") + 1) if found else 0
    return int(size) if size <= disk_files.BYTES_MAX else 0


def _add_variables(draft: Draft, drive: Settings, read: Callable[[Settings, int], Disk]) -> None:
    if drive.get("efitype") == "4m":
        take_variables(draft, functools.partial(read, drive, STORE_BYTES))
    elif drive:
        draft.lose(losses.UEFI_VARIABLES.of("they are from 2 MiB OVMF firmware"))
    has_keys = _is_on(drive.get("pre-enrolled-keys"))
    draft.lose(losses.SECURE_BOOT, has_keys and not draft.uefi_variables)


def _add_nics(draft: Draft, settings: Settings) -> None:
    is_q35 = "q35" in settings.get("machine", "")
    names = [name for name in settings if re.fullmatch(r"net[0-9]{1,2}", name)]
    for name in sorted(names, key=lambda each: int(each[3:])):
        nic, index = _properties(settings[name], "model"), int(name[3:])
        card = next(filter(_CARD.fullmatch, nic), nic.get("model", "e1000"))
        trunk = "trunk-" + nic["trunks"].replace(";", "+") if "trunks" in nic else ""
        network = ".".join(filter(None, (nic.get("bridge", "user"), nic.get("tag"), trunk)))
        slot = _FIRST_SLOT + index if index < _SLOTS else None
        # On q35 the card is behind a bridge. There it is enp6s18 or ens18, by the versions of QEMU
        # and systemd; only the second can be preserved.
        guest_name = "" if slot is None or is_q35 else f"ens{slot}"
        draft.add_nic(card, network, nic.get(card) or nic.get("macaddr", ""), slot, guest_name)
        draft.lose(losses.FIREWALL, _is_on(nic.get("firewall")))
        draft.lose(losses.RATE_LIMITS, "rate" in nic)
        draft.disconnect_nic(name, _is_on(nic.get("link_down")))
        draft.lose(losses.TRUNK.of(name), trunk)
        mtu = "that of its bridge" if nic.get("mtu") == "1" else nic.get("mtu", "1500")
        draft.lose(losses.MTU.of(f"{name} ({mtu})"), mtu != "1500")
        draft.lose(losses.QUEUES.of(name), number(nic.get("queues")))


def _add_losses(draft: Draft, settings: Settings) -> None:
    for name, value in settings.items():
        kind = name.rstrip("0123456789")
        if kind in _LOST_SETTINGS:
            draft.lose(_LOST_SETTINGS[kind].of(value.partition(",")[0]))
        # A socket is only the serial console, which VMs have here too.
        elif kind in ("serial", "parallel") and value != "socket":
            draft.lose(losses.PORT.of(kind))
