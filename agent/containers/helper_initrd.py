"""Collects the initrd of the helper that reads files from backups (``agent/browse/guest``)."""

from __future__ import annotations

import importlib.util
import json
import marshal
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from agent.containers.initrds import FILE, PROGRAM, Files, busybox, libraries, modules, run, unpack

PACKAGES = ("lvm2", "dmsetup", "ntfs-3g")
# The helper loads a group when it needs it.
_CHARACTER_SETS = ("nls_cp437", "nls_ascii", "nls_utf8")
MODULES = {
    "boot": ("virtio_pci", "virtio_blk", "virtio_console", "dm-snapshot", "lzo-rle", "zram",
             "loop"),
    "lvm": ("crc32c_generic", "dm-thin-pool", "dm-mirror", "dm-raid", "raid1", "raid10", "raid0",
            "dm-cache-smq", "dm-writecache"),
    "ext4": ("crc32c_generic", "ext4"),
    "xfs": ("crc32c_generic", "xfs"),
    "btrfs": ("crc32c_generic", "xxhash_generic", "blake2b_generic", "btrfs"),
    "vfat": (*_CHARACTER_SETS, "vfat"),
    "exfat": (*_CHARACTER_SETS, "exfat"),
    "ntfs": ("fuse",),
}  # fmt: skip
_PACKAGED_PROGRAMS = ("lvm", "dmsetup", "ntfs-3g")
_LIBRARY_DIR = "lib/x86_64-linux-gnu"
_PYTHON_OPTIONS = ("-S", "-X", "utf8")
# Version 2 has no references, which vary between runs of older Pythons. It lacks 3.14's slices.
_MARSHAL_VERSION = 2 if sys.version_info < (3, 14) else marshal.version
_MAIN = "from agent.browse.guest.main import main"
# When it exits, the kernel panics and reboots, which ends the domain. At fixed addresses, an
# emulator translates blkid and lvm only once; the guest is untrusted either way.
_INIT = f"""\
#!/bin/busybox sh
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
mkdir -p /run/lock
echo 0 >/proc/sys/kernel/randomize_va_space
export PATH=/bin PYTHONHOME=/python PYTHONPATH=/python DM_DISABLE_UDEV=1 LC_ALL=C
exec /bin/python {" ".join(_PYTHON_OPTIONS)} -c '{_MAIN}; main()' </dev/null >/dev/console 2>&1
"""
# Only the overlays are scanned, and there is neither udev nor a daemon of LVM.
_LVM_CONF = """\
devices {
    global_filter = ["a|^/dev/mapper/part[0-9]+p[0-9]+$|", "r|.*|"]
    preferred_names = ["^/dev/mapper/"]
    obtain_device_list_from_udev = 0
    multipath_component_detection = 0
    md_component_detection = 0
    use_devicesfile = 0
    hints = "none"
}
activation {
    udev_sync = 0 udev_rules = 0 verify_udev_operations = 0
    monitoring = 0 reserved_memory = 0 use_mlockall = 1
}
global { thin_check_executable = "" cache_check_executable = "" event_activation = 0 }
backup { backup = 0 archive = 0 }
"""
_LIST_MODULES = f"""\
import sys
sys.path.insert(0, sys.argv[1])
{_MAIN}
import json
print(json.dumps({{name: getattr(it, "__file__", "") for name, it in sys.modules.items()}}))
"""


def own_files() -> Files:
    """Return the helper's program with this Python, and the node's blkid."""
    python, source_root = str(Path(sys.executable).resolve()), str(Path(__file__).parents[2])
    files = {
        "init": (PROGRAM, _INIT.encode()),
        "etc/lvm/lvm.conf": (FILE, _LVM_CONF.encode()),
        "bin/python": (PROGRAM, Path(python).read_bytes()),
        "bin/blkid": (PROGRAM, Path("/sbin/blkid").read_bytes()),
    }
    programs = [python, "/sbin/blkid"]
    listed = run(python, "-I", "-B", *_PYTHON_OPTIONS, "-c", _LIST_MODULES, source_root)
    for name, file in sorted(json.loads(listed).items()):
        path = Path(file or "")
        place = f"python/{name.replace('.', '/')}" + "/__init__" * (path.stem == "__init__")
        if path.suffix == ".so":
            files[f"{place}.so"] = PROGRAM, path.read_bytes()
            programs.append(file)
        elif path.suffix == ".py" and name != "os.path":
            # Compiling would take the guest seconds.
            compiled = compile(path.read_bytes(), name, "exec", dont_inherit=True)
            code = marshal.dumps(compiled, _MARSHAL_VERSION)
            files[f"{place}.pyc"] = FILE, importlib.util.MAGIC_NUMBER + bytes(12) + code
    return files | _library_files(libraries(*programs))


def packaged_files(root: Path) -> Files:
    """Return what comes from packages. Those of the kernel and busybox are in ``root``."""
    files = {name: it for name, it in busybox(root).items() if name != "bin/blkid"}
    files |= packaged_programs(root, PACKAGES, _PACKAGED_PROGRAMS)
    for group, names in MODULES.items():
        files |= modules(root, names, f"{group}.order")
    return files


def packaged_programs(root: Path, packages: Sequence[str], names: Sequence[str]) -> Files:
    """Unpack packages, and the libraries that the node lacks. Return programs with theirs."""
    plan = run("apt-get", "--simulate", "install", "--no-install-recommends", *packages)
    unpack((*packages, *re.findall(r"^Inst (lib\S+)", plan, re.MULTILINE)), root)
    programs = [next(root.glob(f"**/*bin/{name}")) for name in names]
    search = f"{root / _LIBRARY_DIR}:{root / 'usr' / _LIBRARY_DIR}"
    files = _library_files(libraries(*map(str, programs), LD_LIBRARY_PATH=search))
    return files | {f"bin/{path.name}": (PROGRAM, path.read_bytes()) for path in programs}


def _library_files(paths: list[str]) -> Files:
    """The loader keeps its path, and finds all others in its default directory."""
    return {
        path[1:] if "/ld-linux" in path else f"{_LIBRARY_DIR}/{Path(path).name}": (
            PROGRAM,
            Path(path).read_bytes(),
        )
        for path in paths
    }
