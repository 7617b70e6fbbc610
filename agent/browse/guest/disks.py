"""Finds the file systems on the helper's disks, and mounts them.

The disks are read-only. Each gets a snapshot of the device mapper in compressed memory, which takes
the writes of LVM and of journal replay, so nothing of a backup is stored on the node.
"""

from __future__ import annotations

import fcntl
import re
import threading
from pathlib import Path

from agent.browse.guest.files import LVM, MOUNT_PREFIX, Failure, FileSystem
from agent.browse.guest.system import KernelLog, load_modules, run
from shared.backup_files import frames

SECTOR = 512
# Each read is split into chunks, and each write copies one.
CHUNK_SECTORS = 128
OVERLAY_SIZE, OVERLAY_MEMORY = "1G", "128M"
# Bounds the writes on their way to zram, which would otherwise use up the helper's memory.
_SETTINGS = {
    "/proc/sys/vm/dirty_bytes": 8 * 1024 * 1024,
    "/sys/module/dm_snapshot/parameters/snapshot_cow_threshold": 64,
}
READ_AHEAD_KIB = 2048
_LOOP_SET_FD, _LOOP_CTL_GET_FREE = 0x4C00, 0x4C82
_BTRFS_DEVID_OFFSET = 0x100C9

# By blkid's type: the type for mount, and its options. A superblock may ask for a panic on errors.
_EXT4 = "ext4", "errors=remount-ro"
_MOUNTS = {
    "ext2": _EXT4,
    "ext3": _EXT4,
    "ext4": _EXT4,
    "xfs": ("xfs", "nouuid"),
    # The top level has all subvolumes.
    "btrfs": ("btrfs", "subvolid=5,degraded"),
    "vfat": ("vfat", "utf8,tz=UTC"),
    "exfat": ("exfat", "iocharset=utf8"),
    "ntfs": ("ntfs", "norecover"),
}
_REASONS = {
    "": "it has no known file system",
    "swap": "it is swap space",
    "crypto_LUKS": "it is encrypted with LUKS",
    "BitLocker": "it is encrypted with BitLocker",
    "linux_raid_member": "it is part of a software RAID, which is not supported",
    "zfs_member": "ZFS is not supported",
}


class Disks:
    def __init__(self, log: KernelLog) -> None:
        """Scan all disks. Raises Failure, OSError."""
        self.file_systems: list[FileSystem] = []
        self._log = log
        self._lock = threading.Lock()
        # Only Btrfs may have several devices, which have the same UUID.
        self._devices: dict[FileSystem, list[str]] = {}
        self._btrfs: dict[str, FileSystem] = {}
        # A VM may have a disk and its copy, whose devices LVM and Btrfs would confuse.
        self._identities: set[tuple[str, bytes]] = set()
        self._physical_volumes: dict[str, list[str]] = {}
        self._mounted: dict[FileSystem, bytes] = {}
        for disk, name, size in _map_partitions():
            self._add(FileSystem(disk, name, size), f"/dev/mapper/part{disk}p{name}")
        members = {self._devices[it][0]: it for it in self.file_systems if it.kind == LVM}
        for device in _import_copies(self._physical_volumes):
            members.pop(device).reason = "it is a copy of an LVM member that cannot be imported"
        if members:
            self._add_logical_volumes(members)
        self.file_systems.sort(key=lambda it: it.disk)
        for mapping in Path("/sys/block").glob("dm-*"):
            (mapping / "queue/read_ahead_kb").write_text(str(READ_AHEAD_KIB))

    def mount(self, found: FileSystem) -> bytes:
        """Implement ``mount`` of ``Files``."""
        if found not in self._mounted:
            with self._lock:
                if found not in self._mounted:
                    self._mounted[found] = self._mount(found)
        return self._mounted[found]

    def _mount(self, found: FileSystem) -> bytes:
        (kind, options), (device, *others) = _MOUNTS[found.kind], self._devices[found]
        point = Path(f"{MOUNT_PREFIX}{kind}{self.file_systems.index(found)}")
        point.mkdir(parents=True, exist_ok=True)
        load_modules(kind)
        options = ",".join(("ro", options, *(f"device={other}" for other in others)))
        program = ("ntfs-3g",) if kind == "ntfs" else ("mount", "-t", kind)
        self._log.read()
        self._log.last = []
        status, output = run(*program, "-o", options, device, str(point))
        if status:
            self._log.read()
            why = " ".join(self._log.last) or output.partition("\n")[0]
            found.reason = f"it cannot be mounted: {why}"
            raise Failure(frames.UNREADABLE, found.reason)
        # A damaged directory may show only in the log, so no message may be suppressed.
        for limit in Path("/sys/fs/ext4").glob("*/err_ratelimit_interval_ms"):
            limit.write_text("0")
        return bytes(point)

    def _add(self, found: FileSystem, device: str) -> None:
        lines = run("blkid", "--probe", "--output", "udev", device)[1].splitlines()
        facts = dict(line.partition("=")[::2] for line in lines)
        found.kind, label = facts.get("ID_FS_TYPE", ""), facts.get("ID_FS_LABEL_ENC", "")
        found.label = re.sub(r"\\x([0-9a-f]{2})", lambda it: chr(int(it[1], 16)), label)
        if found.kind not in _MOUNTS:
            found.reason = _REASONS.get(found.kind, "this type of file system is not supported")
        uuid = facts.get("ID_FS_UUID", "")
        identity = uuid, _btrfs_number(device) if found.kind == "btrfs" else b""
        is_copy = identity in self._identities
        self._identities.add(identity)
        if found.kind == LVM:
            self._physical_volumes.setdefault(uuid, []).append(device)
        elif found.kind == "btrfs" and is_copy:
            found.reason = "it is a copy of another Btrfs device in this backup"
        elif found.kind == "btrfs" and (first := self._btrfs.setdefault(uuid, found)) is not found:
            self._devices[first].append(device)
            found.reason = "it is a further device of a Btrfs file system"
        self._devices[found] = [device]
        self.file_systems.append(found)

    def _add_logical_volumes(self, members: dict[str, FileSystem]) -> None:
        """List each logical volume at the first disk of its group, in place of the members."""
        groups = _adopt_groups(list(members))
        volumes = _report("lvs", "vg_uuid,lv_dm_path,lv_size,lv_role,lv_layout")
        if any(layout not in ("linear", "striped") for *_, layout in volumes):
            load_modules("lvm")
        output = run("lvm", "vgchange", "-qq", "-ay", "--sysinit", "--ignoreactivationskip")[1]
        errors = [line.strip() for line in output.splitlines() if "WARNING" not in line]
        why = f"LVM cannot activate it: {' '.join(errors[:3])}".rstrip(": ")
        disks: dict[str, int] = {}
        for device, member in members.items():
            if any(group == groups.get(device) for group, *_ in volumes):
                disks.setdefault(groups[device], member.disk)
                self.file_systems.remove(member)
            member.reason = "it has no logical volumes" if device in groups else why
        paths = [path for _, path, *_ in volumes]
        for group, path, size, role, _ in volumes:
            if role.startswith("public") and group in disks:
                found = FileSystem(disks[group], path.rpartition("/")[2], int(size))
                if paths.count(path) == 1 and Path(path).exists():
                    self._add(found, path)
                else:
                    found.reason = why
                    self.file_systems.append(found)


def _import_copies(devices: dict[str, list[str]]) -> list[str]:
    """Give each copy of a volume group new UUIDs. ``devices`` are by their present ones.

    Remove and return those for which that fails, since LVM would refuse their originals too.
    """
    if all(len(same) == 1 for same in devices.values()):
        return []
    originals = ",".join(same[0] for same in devices.values())
    groups = {row[0]: row[1] for row in _report("pvs", "pv_uuid,vg_uuid", f"--devices={originals}")}
    copies: dict[tuple[str, int], list[str]] = {}
    for uuid, same in devices.items():
        for number, device in enumerate(same[1:]):
            copies.setdefault((groups.get(uuid, uuid), number), []).append(device)
    removed = []
    for members in copies.values():
        if run("lvm", "vgimportclone", *members)[0]:
            run("dmsetup", "remove", *members)
            removed += members
    return removed


def _adopt_groups(devices: list[str]) -> dict[str, str]:
    """Make volume groups usable that have a system ID, or another's name. Return each device's."""
    rows = _report("pvs", "pv_name,vg_uuid,vg_name,vg_systemid")
    rows = sorted((it for it in rows if it[0] in devices), key=lambda it: devices.index(it[0]))
    for group, name, owner in {tuple(row[1:]) for row in rows if row[3]}:
        config = f'--config=global/system_id_source="lvmlocal" local/system_id="{owner}"'
        own = ",".join(device for device, other, *_ in rows if other == group)
        run("lvm", "vgchange", "-y", config, f"--devices={own}", "--systemid", "", name)
    names = {group: name for _, group, name, _ in rows if group}
    for group, name in names.items():
        if next(it for it in names if names[it] == name) != group:
            free = (f"{name}{number}" for number in range(1, len(names) + 1))
            names[group] = next(it for it in free if it not in names.values())
            run("lvm", "vgrename", group, names[group])
    return {device: group for device, group, *_ in rows}


def _report(command: str, fields: str, *scope: str) -> list[list[str]]:
    options = ("--foreign", "--noheadings", "--separator=|", "--units=b", "--nosuffix", "-o")
    lines = run("lvm", command, *scope, *options, fields)[1].splitlines()
    rows = (line.strip().split("|") for line in lines)
    return [row for row in rows if len(row) == len(fields.split(","))]


def _btrfs_number(device: str) -> bytes:
    with Path(device).open("rb") as file:
        file.seek(_BTRFS_DEVID_OFFSET)
        return file.read(8)


def _map_partitions() -> list[tuple[int, str, int]]:
    """Map each partition over its disk's overlay. Return their disks, numbers and sizes."""
    for setting, value in _SETTINGS.items():
        Path(setting).write_text(str(value))
    snapshots, tables, found = [], [], []
    disks = {int((it / "serial").read_text()): it for it in Path("/sys/block").glob("vd*")}
    for disk, path in sorted(disks.items()):
        sectors = _number(path / "size")
        table = f"0 {sectors} snapshot /dev/{path.name} {_new_overlay()} N {CHUNK_SECTORS}"
        snapshots.append(f"disk{disk},,,rw,{table}")
        partitions = sorted(
            tuple(_number(it / name) for name in ("partition", "start", "size"))
            for it in path.glob("vd*")
        )
        for number, start, length in partitions or [(0, 0, sectors)]:
            if length > 2:  # An extended partition has only a table.
                table = f"0 {length} linear /dev/mapper/disk{disk} {start}"
                tables.append(f"part{disk}p{number},,,rw,{table}")
                found.append((disk, str(number), length * SECTOR))
    for devices in filter(None, (snapshots, tables)):
        status, output = run("dmsetup", "create", "--concise", ";".join(devices))
        if status:
            raise Failure(frames.UNREADABLE, f"its disks cannot be mapped: {output}")
    return found


def _new_overlay() -> str:
    """Return a loop device on zram, whose own sectors of 4 KiB most file systems would refuse."""
    name = "zram" + Path("/sys/class/zram-control/hot_add").read_text().strip()
    Path("/sys/block", name, "disksize").write_text(OVERLAY_SIZE)
    Path("/sys/block", name, "mem_limit").write_text(OVERLAY_MEMORY)
    with Path("/dev/loop-control").open("rb") as control:
        path = Path(f"/dev/loop{fcntl.ioctl(control, _LOOP_CTL_GET_FREE)}")
    with path.open("r+b") as loop, Path("/dev", name).open("r+b") as memory:
        fcntl.ioctl(loop, _LOOP_SET_FD, memory.fileno())
    return str(path)


def _number(path: Path) -> int:
    return int(path.read_text())
