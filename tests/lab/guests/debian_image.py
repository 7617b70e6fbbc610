"""A real cloud image, as distributions ship them: Debian 12 on a disk that boots by itself.

It is built once per machine, which takes a few minutes and needs root. Nothing is mounted outside
the builder's own namespaces, and whatever ends the builder ends all that it started.

The disk is laid out as Debian's own: an EFI system partition, with the signed boot loader, and
behind it an ext4 root that can grow. It starts under UEFI, with Secure Boot too, and under a BIOS.
cloud-init takes a NoCloud seed and gives netplan its network-config; it lets the user `debian` in
with the seed's SSH keys. The kernel's messages are on the first serial port, logins also on the
display. Debian's kernel for clouds has no driver for SATA: disks, and the seed, must be virtio's.

Most tests run it without hardware acceleration, where every program that starts takes seconds. So
it leaves out what no test needs.
"""

from __future__ import annotations

import shlex
import struct
import subprocess
import tempfile
from pathlib import Path

from tests.lab import layout
from tests.lab.layout import LabError
from tests.machine_cache import cached

# The user that Debian's cloud-init makes, and gives the seed's SSH keys.
USER = "debian"

_SUITE = "bookworm"
_PACKAGES = (
    *("systemd-sysv", "dbus", "udev", "linux-image-cloud-amd64", "initramfs-tools", "zstd"),
    *("cloud-init", "cloud-guest-utils", "netplan.io", "systemd-resolved", "iproute2", "netbase"),
    *("openssh-server", "sudo", "qemu-guest-agent", "iputils-ping"),
)
# Taken apart and not installed: their scripts would look for the disk that the builder runs on.
_BOOT_PACKAGES = ("shim-signed", "grub-efi-amd64-signed", "grub-common", "grub-pc-bin")
_BIOS_MODULES = ("biosdisk", "part_gpt", "ext2", "normal", "linux", "boot")
_UNUSED_FILES = ("/usr/share/man/*", "/usr/share/doc/*", "/usr/share/locale/*")
# The usual is three minutes, most of it Debian's own scripts; a slow mirror and disk take longer.
_BUILD_LIMIT_S = 1_800.0

_DISK_SIZE_MIB = 1_024
_SECTOR_SIZE = 512
_SECTORS_PER_MIB = 2_048
# Where Debian's own images have them: the root is number 1, and the last on the disk.
_BIOS_START = 1 * _SECTORS_PER_MIB
_ESP_START = 4 * _SECTORS_PER_MIB
_ROOT_START = 36 * _SECTORS_PER_MIB
ROOT_OFFSET = _ROOT_START * _SECTOR_SIZE
# A GPT ends with a copy of itself.
_ROOT_SIZE = _DISK_SIZE_MIB * _SECTORS_PER_MIB - _ROOT_START - _SECTORS_PER_MIB
_ROOT_PARTITION = "6e6f7661-0000-4000-8000-000000000001"
_ROOT_FILE_SYSTEM = "6e6f7661-0000-4000-8000-000000000002"
_PARTITIONS = f"""\
label: gpt
14: start={_BIOS_START}, size={_ESP_START - _BIOS_START}, type=21686148-6449-6E6F-744E-656564454649
15: start={_ESP_START}, size={_ROOT_START - _ESP_START}, type=C12A7328-F81F-11D2-BA4B-00A0C93EC93B
1: start={_ROOT_START}, size={_ROOT_SIZE}, type=linux, uuid={_ROOT_PARTITION}
"""

# Where GRUB's first sectors say at which sector the next part of it starts.
_BOOT_NEXT_OFFSET = 0x5C
_CORE_NEXT_OFFSET = 500
# What a GPT leaves to the BIOS of its first sector.
_BOOT_CODE_SIZE = 440

_ESP_CONFIG = f"""\
search --fs-uuid --set=root {_ROOT_FILE_SYSTEM}
configfile ($root)/boot/grub/grub.cfg
"""
# Written before the packages are installed, so that they are installed accordingly.
_FILES = {
    "boot/grub/grub.cfg": f"""\
linux /vmlinuz root=PARTUUID={_ROOT_PARTITION} ro console=ttyS0,115200 mitigations=off
initrd /initrd.img
boot
""",
    "etc/fstab": f"PARTUUID={_ROOT_PARTITION} / ext4 discard,errors=remount-ro 0 1\n",
    "etc/initramfs-tools/conf.d/small": "MODULES=list\nFSTYPE=ext4\nRESUME=none\n",
    "usr/share/initramfs-tools/modules.d/disks": "virtio_pci\nvirtio_blk\nvirtio_scsi\nsd_mod\n",
    "etc/cloud/cloud.cfg.d/90_lab.cfg": """\
datasource_list: [NoCloud, None]
locale: C.UTF-8
ssh_genkeytypes: [ed25519, ecdsa]
cloud_config_modules: [set-passwords, timezone, runcmd]
cloud_final_modules: [write-files-deferred, scripts-vendor, scripts-per-once, scripts-per-boot,
  scripts-per-instance, scripts-user, phone-home, final-message, power-state-change]
""",
    # There is nothing to look for: the datasource is known.
    "etc/cloud/ds-identify.cfg": "policy: enabled\n",
    # On a busy machine, udev needs more than systemd's 90 s to find the serial port for its login.
    "etc/systemd/system.conf.d/lab.conf": """\
[Manager]
DefaultDeviceTimeoutSec=20min
DefaultTimeoutStartSec=20min
""",
    "etc/modprobe.d/lab.conf": "blacklist kvm_amd\nblacklist kvm_intel\nblacklist serio_raw\n",
}
_MASKED = (
    *("apt-daily.timer", "apt-daily-upgrade.timer", "dpkg-db-backup.timer"),
    *("e2scrub_all.timer", "e2scrub_reap.service", "fstrim.timer"),
    *("modprobe@.service", "systemd-binfmt.service", "proc-sys-fs-binfmt_misc.automount"),
    *("sys-kernel-config.mount", "sys-kernel-debug.mount", "sys-kernel-tracing.mount"),
    *("dev-hugepages.mount", "dev-mqueue.mount", "sys-fs-fuse-connections.mount"),
    *("systemd-update-utmp.service", "systemd-update-utmp-runlevel.service"),
)
# systemd runs each at every boot, to look for what this disk and its kernel's command line lack.
_MASKED_GENERATORS = (
    *("cryptsetup", "debug", "gpt-auto", "hibernate-resume", "integritysetup", "rc-local"),
    *("run", "system-update", "sysv", "veritysetup"),
)


def ensure_debian_image() -> Path:
    """Return the image, a qcow2 file, building it first where it is missing.

    Safe to call from many processes. Raises LabError, with the words of the tool that failed.
    """
    layout.require_root()
    name = "debian-12.qcow2"

    def build(entry: Path) -> None:
        with tempfile.TemporaryDirectory(dir=entry) as scratch:
            _build(Path(scratch)).rename(entry / name)

    return cached("debian-image", [Path(__file__)], build) / name


def _build(scratch: Path) -> Path:
    root, loader, disk = scratch / "root", scratch / "loader", scratch / "disk"
    _write_files(scratch / "files")
    _install(scratch, root, loader)
    _make_generic(root)
    with disk.open("xb") as file:
        file.truncate(_DISK_SIZE_MIB << 20)
    _run("sfdisk", "--quiet", disk, stdin=_PARTITIONS)
    _write_esp(disk, loader, scratch)
    _write_bios_loader(disk, loader)
    _run(
        *("mke2fs", "-q", "-F", "-t", "ext4", "-U", _ROOT_FILE_SYSTEM, "-d", root),
        # Newer than the boot loader, which could not read the file system with them.
        *("-O", "^metadata_csum_seed,^orphan_file"),
        *("-E", f"offset={ROOT_OFFSET}", disk, f"{_ROOT_SIZE // 2}k"),
    )
    image = scratch / "image"
    _run(
        *("qemu-img", "convert", "-c", "-O", "qcow2", "-o", "compression_type=zstd"),
        *("-f", "raw", disk, image),
    )
    return image


def _write_files(target: Path) -> None:
    for name, text in _FILES.items():
        (target / name).parent.mkdir(parents=True, exist_ok=True)
        (target / name).write_text(text)
    units, generators = (target / f"etc/systemd/{of}" for of in ("system", "system-generators"))
    masked = [units / unit for unit in _MASKED]
    masked += [generators / f"systemd-{name}-generator" for name in _MASKED_GENERATORS]
    for path in masked:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.symlink_to("/dev/null")


def _install(scratch: Path, root: Path, loader: Path) -> None:
    """Make the root file system, and beside it the boot loader's files."""
    inside = root / "loader"
    core = (
        *("chroot", root, "/loader/usr/bin/grub-mkimage", "-d", "/loader/usr/lib/grub/i386-pc"),
        *("-O", "i386-pc", "-o", "/loader/core.img", "-p", "(hd0,gpt1)/boot/grub"),
        *_BIOS_MODULES,
    )
    unpack_loader = f"""\
set -e
mkdir {_quote(scratch / "packages")}
cd {_quote(scratch / "packages")}
export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG"
apt-get -q -o APT::Sandbox::User=root download {" ".join(_BOOT_PACKAGES)}
for package in *.deb; do dpkg -x "$package" {_quote(inside)}; done
{_quote(*core)}
mv {_quote(inside, loader)}
"""
    _run(
        # With its builder goes the namespace's first process, and with that all others in it.
        *("setpriv", "--pdeathsig=KILL"),
        *("unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"),
        *("mmdebstrap", "--mode=root", "--variant=minbase", f"--include={','.join(_PACKAGES)}"),
        *(f"--dpkgopt=path-exclude={files}" for files in _UNUSED_FILES),
        f'--setup-hook=cp -a {_quote(scratch / "files")}/. "$1"',
        f"--customize-hook={unpack_loader}",
        *(_SUITE, root),
    )


def _make_generic(root: Path) -> None:
    """Remove what makes the root one machine's: each guest makes its own at its first boot."""
    for key in (root / "etc/ssh").glob("ssh_host_*"):
        key.unlink()
    (root / "etc/machine-id").write_text("")


def _write_esp(disk: Path, loader: Path, scratch: Path) -> None:
    partition = ("-i", f"{disk}@@{_ESP_START * _SECTOR_SIZE}")
    config = scratch / "grub.cfg"
    config.write_text(_ESP_CONFIG)
    _run("mformat", *partition, "-T", _ROOT_START - _ESP_START, "-h", 64, "-s", 32, "::")
    _run("mmd", *partition, "::EFI", "::EFI/BOOT", "::EFI/debian")
    for source, target in (
        (loader / "usr/lib/shim/shimx64.efi.signed", "BOOT/BOOTX64.EFI"),
        (loader / "usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed", "BOOT/grubx64.efi"),
        (config, "debian/grub.cfg"),
    ):
        _run("mcopy", *partition, source, f"::EFI/{target}")


def _write_bios_loader(disk: Path, loader: Path) -> None:
    """Do what grub-install does, which wants a device: tell each part where the next one is."""
    boot = bytearray((loader / "usr/lib/grub/i386-pc/boot.img").read_bytes())
    core = bytearray((loader / "core.img").read_bytes())
    struct.pack_into("<Q", boot, _BOOT_NEXT_OFFSET, _BIOS_START)
    struct.pack_into("<Q", core, _CORE_NEXT_OFFSET, _BIOS_START + 1)
    with disk.open("r+b") as file:
        file.write(boot[:_BOOT_CODE_SIZE])
        file.seek(_BIOS_START * _SECTOR_SIZE)
        file.write(core)


def _quote(*words: str | Path) -> str:
    return shlex.join(map(str, words))


def _run(*command: str | int | Path, stdin: str = "") -> None:
    outcome = subprocess.run(
        list(map(str, command)),
        check=False,
        input=stdin,
        capture_output=True,
        text=True,
        timeout=_BUILD_LIMIT_S,
    )
    if outcome.returncode != 0:
        raise LabError(f"{command[0]} failed for Debian's image: {outcome.stderr[-2_000:]}")
