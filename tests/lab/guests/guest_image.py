"""The smallest guest: a Debian cloud kernel and a busybox initramfs, built once per machine.

Needs no root and installs nothing: packages are downloaded with apt-get and unpacked into a
temporary directory. The guest prints ``boot <uptime>`` and then ``count <n>`` every 200 ms on its
first serial port, powers off at its power button, and writes to its disk once per boot only.
Switches on its kernel command line:

    nova.exit=poweroff@S    powers off S seconds after init started; also reboot@S and panic@S
    nova.address=A/B        gives the first NIC this address
    nova.reach=G,A          sends through the gateway G, and prints ``reached A`` once A answers
    nova.watchdog=S         starts its watchdog, which bites S seconds later: nobody feeds it
    nova.no_count           leaves its disk alone, which it has booted from
    nova.pulse=S            instead of counting prints ``pulse <boot> <n> <n>`` every S seconds
    nova.talk=S             talks to other guests every S seconds: see `talking_guest.py`

A pulse can be told from one that was torn: the number is there twice, beside the name of the boot
that it belongs to. Waiting costs the guest next to nothing, so that a pulse may be short.
"""

from __future__ import annotations

import gzip
import lzma
import os
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests.machine_cache import cached

KERNEL_NAME = "tiny-kernel"
INITRD_NAME = "tiny-initrd"
# For its kernel: without messages and self-tests it boots in four fifths of the time. On a
# busy machine, an emulated guest fails the check of its timer, and panics.
QUICK_BOOT = "console=ttyS0 quiet cryptomgr.notests no_timer_check"

_KERNEL_METAPACKAGE = "linux-image-cloud-amd64"
_TOOL_PACKAGES = ("busybox-static", "cpio")
# A mirror that does not answer for this long is taken to be out of reach.
_DOWNLOAD_TIMEOUT_S = 600
_TOOL_TIMEOUT_S = 120

# In the order in which they must be loaded; one that the package lacks is built into its kernel.
_MODULES = (
    "virtio_ring",
    "virtio",
    "virtio_pci_modern_dev",
    "virtio_pci_legacy_dev",
    "virtio_pci",
    "virtio_blk",
    "failover",
    "net_failover",
    "virtio_net",
    "virtio_balloon",
    "virtio_console",
    "virtio-rng",
    "evdev",
    "button",
    "pvpanic",
    "pvpanic-mmio",
)

_INIT = """#!/bin/sh
export PATH=/bin
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
exec </dev/ttyS0 >/dev/ttyS0 2>&1
# The kernel's messages come out of the same port, and would tear the lines below.
echo 1 >/proc/sys/kernel/printk

read -r uptime rest </proc/uptime
echo "boot $uptime"

for word in $(cat /proc/cmdline); do
    case "$word" in
        virtio_net.*) card_options="$card_options ${word#virtio_net.}" ;;
        nova.talk=*) talk=1 ;;
        nova.exit=*@*) leave="${word#nova.exit=}" ;;
        nova.address=*) address="${word#nova.address=}" ;;
        nova.reach=*) reach="${word#nova.reach=}" ;;
        nova.no_count) no_count=1 ;;
        nova.pulse=*) pulse="${word#nova.pulse=}" ;;
        nova.watchdog=*) watchdog="${word#nova.watchdog=}" ;;
    esac
done

while read -r module; do
    [ "$module" = virtio_net ] && options=$card_options || options=
    insmod "/lib/modules/$module.ko" $options 2>/dev/null
done </lib/modules/order

end_by() {
    echo "ending by $1"
    case "$1" in
        poweroff) poweroff -f ;;
        reboot) reboot -f ;;
        panic) echo c >/proc/sysrq-trigger ;;
    esac
}
if [ -n "$leave" ]; then
    (sleep "${leave#*@}"; end_by "${leave%@*}") &
fi

# This kernel has no driver for the card, an i6300ESB. Two timers of milliseconds run one after the
# other; each is unlocked before it is set, and a bit starts them.
start_watchdog() {
    for card in /sys/bus/pci/devices/*; do
        read -r kind <"$card/device"
        [ "$kind" = 0x25ab ] || continue
        echo 1 >"$card/enable"
        read -r base rest <"$card/resource"
        for timer in 0 4; do
            devmem $((base + 12)) 16 0x80
            devmem $((base + 12)) 16 0x86
            devmem $((base + timer)) 32 $((watchdog * 500))
        done
        printf '\\002' | dd of="$card/config" bs=1 seek=104 conv=notrunc 2>/dev/null
        echo "watchdog started"
    done
}
[ -n "$watchdog" ] && start_watchdog

acpid -f -c /etc/acpi -l /dev/null >/dev/null 2>&1 &

if [ -b /dev/vda ] && [ -z "$no_count" ]; then
    boots=$(dd if=/dev/vda bs=16 count=1 2>/dev/null | tr -cd 0-9)
    boots=$((${boots:-0} + 1))
    printf '%-15d\\n' "$boots" | dd of=/dev/vda bs=512 conv=sync,fsync 2>/dev/null
    echo "disk boots $boots"
fi
if [ -d /sys/class/net/eth0 ]; then
    ip link set eth0 up
    [ -n "$address" ] && ip address add "$address" dev eth0
    echo "nic $(cat /sys/class/net/eth0/address)"
    if [ -n "$reach" ]; then
        ip route add default via "${reach%,*}"
        (until ping -c 1 -W 1 "${reach#*,}" >/dev/null; do sleep 1; done
         echo "reached ${reach#*,}") &
    fi
fi
[ -n "$talk" ] && /talk &

said=count
if [ -n "$pulse" ]; then
    read -r boot </proc/sys/kernel/random/boot_id
    said="pulse ${boot%%-*}"
fi
# A pipe that nobody writes to: waiting on it starts no process, unlike usleep.
mkfifo /silence
exec 3<>/silence
count=0
while true; do
    count=$((count + 1))
    echo "$said $count${pulse:+ $count}"
    read -r -t "${pulse:-0.2}" rest <&3
done
"""

# Its switches and its lines are described in `talking_guest.py`.
_TALK = r"""#!/bin/sh
read -r words </proc/cmdline
for word in $words; do
    case "$word" in
        nova.talk=*) period="${word#nova.talk=}" ;;
        nova.dhcp=*) dhcp="${word#nova.dhcp=}" ;;
        nova.peer=*) peers="$peers ${word#nova.peer=}" ;;
        nova.large=*) large="${word#nova.large=}" ;;
        nova.pose=*) pose="${word#nova.pose=}" ;;
        nova.neighbours) neighbours=1 ;;
    esac
done
card=${dhcp:-eth0}
read -r mtu <"/sys/class/net/$card/mtu"
echo "card $card mtu $mtu ."
if [ -n "$dhcp" ]; then
    ip link set "$card" up
    udhcpc -f -q -i "$card" -s /lease -O mtu -t 1000 -T 1 >/dev/null 2>&1
fi

for peer in $peers; do
    ping -i "$period" "$peer" | awk -v peer="$peer" -F '[ =]' '/ seq=/ {
        getline now <"/proc/uptime"; close("/proc/uptime"); split(now, times, " ")
        print "answer", peer, $6, times[1], "."; fflush()
    }' &
done
if [ -n "$neighbours" ]; then
    awk 'BEGIN { while (1) {
        while ((getline <"/proc/net/arp") > 0)
            if ($1 != "IP" && !seen[$1, $4]++) print "neighbour", $1, $4, "."
        close("/proc/net/arp"); fflush(); system("usleep 500000")
    } }' &
fi
if [ -n "$large" ]; then
    until ping -c 1 -W 1 -s $((mtu - 28)) "$large" >/dev/null; do usleep 200000; done
    echo "large $mtu ."
fi
if [ -n "$pose" ]; then
    IFS=,
    set -- $pose
    until ping -c 1 -W 1 "$1" >/dev/null; do usleep 200000; done
    ip address add "$2/32" dev "$card"
    ping -c 3 -i 0.3 -W 1 -I "$2" "$1" >/dev/null
    arping -c 2 -I "$card" -s "$2" "$1" >/dev/null
    ip link set "$card" address "$3"
    arping -c 3 -I "$card" "$1" >/dev/null
    echo "posed ."
fi
"""

_LEASE = """#!/bin/sh
[ "$1" = bound ] || exit 0
ip address add "$ip/$mask" dev "$interface"
echo "lease $ip/$mask mtu=$mtu router=$router dns=$dns ." >/dev/ttyS0
"""

_POWER_BUTTON = """#!/bin/sh
echo "power button" >/dev/ttyS0
poweroff -f
"""


def ensure_guest_artefacts() -> Path:
    """Return the directory that holds ``tiny-kernel`` and ``tiny-initrd``, building it once.

    Safe to call from many processes. Raises RuntimeError, with the words of the tool that failed.
    """

    def build(entry: Path) -> None:
        with tempfile.TemporaryDirectory(dir=entry) as scratch:
            _build(Path(scratch), entry)

    return cached("guest", [Path(__file__)], build)


def _build(scratch: Path, out: Path) -> None:
    packages = scratch / "packages"
    packages.mkdir()
    for package in (*_TOOL_PACKAGES, _kernel_package()):
        _download(package, scratch, packages)
    (kernel,) = (packages / "boot").glob("vmlinuz-*")
    shutil.copyfile(kernel, out / KERNEL_NAME)
    root = scratch / "root"
    _fill_root(root, packages)
    (out / INITRD_NAME).write_bytes(_archive(root, packages))
    for name in (KERNEL_NAME, INITRD_NAME):
        (out / name).chmod(0o644)


def _kernel_package() -> str:
    """Return the package that the metapackage stands for."""
    listed = _run("apt-cache", "depends", "--important", _KERNEL_METAPACKAGE)
    for line in listed.decode().splitlines():
        kind, _, package = line.strip().partition(": ")
        if kind == "Depends" and package.startswith("linux-image-"):
            return package
    raise RuntimeError(f"{_KERNEL_METAPACKAGE} depends on no kernel; is apt's list there?")


def _download(package: str, scratch: Path, target: Path) -> None:
    # apt's own user cannot write below a private directory: it would warn and go on as root.
    _run(
        "apt-get", "-q", "-o", "APT::Sandbox::User=root", "download", package,
        cwd=scratch, timeout_s=_DOWNLOAD_TIMEOUT_S,
    )  # fmt: skip
    (archive,) = scratch.glob(f"{package}_*.deb")
    _run("dpkg", "-x", str(archive), str(target))


def _fill_root(root: Path, packages: Path) -> None:
    for directory in ("bin", "dev", "proc", "sys", "etc/acpi/PWRF", "lib/modules"):
        (root / directory).mkdir(parents=True)
    busybox = next(p for p in packages.rglob("busybox") if p.is_file() and p.parent.name == "bin")
    shutil.copy(busybox, root / "bin" / "busybox")
    for applet in _run(str(busybox), "--list").decode().split():
        link = root / "bin" / applet
        if not link.exists():
            link.symlink_to("busybox")
    _write_script(root / "init", _INIT)
    _write_script(root / "talk", _TALK)
    _write_script(root / "lease", _LEASE)
    _write_script(root / "etc/acpi/PWRF/00000080", _POWER_BUTTON)
    order = [name for name in _MODULES if _copy_module(name, packages, root / "lib/modules")]
    (root / "lib/modules/order").write_text("".join(f"{name}\n" for name in order))


def _copy_module(name: str, packages: Path, target: Path) -> bool:
    found = sorted(packages.rglob(f"{name}.ko*"))
    if not found:
        return False
    content = found[0].read_bytes()
    if found[0].suffix == ".xz":
        content = lzma.decompress(content)
    (target / f"{name}.ko").write_bytes(content)
    return True


def _write_script(path: Path, text: str) -> None:
    path.write_text(text)
    path.chmod(0o755)


def _archive(root: Path, packages: Path) -> bytes:
    cpio = next(p for p in packages.rglob("cpio") if p.is_file() and p.parent.name == "bin")
    names = sorted(str(path.relative_to(root)) for path in root.rglob("*"))
    archive = _run(
        str(cpio), "--create", "--format=newc", "--quiet", "--owner=0:0",
        cwd=root, stdin="".join(f"{name}\n" for name in names).encode(),
    )  # fmt: skip
    return gzip.compress(archive, mtime=0)


def _run(
    *command: str, cwd: Path | None = None, stdin: bytes = b"", timeout_s: float = _TOOL_TIMEOUT_S
) -> bytes:
    try:
        done = subprocess.run(
            command,
            cwd=cwd,
            input=stdin,
            capture_output=True,
            timeout=timeout_s,
            check=True,
            env={**os.environ, "LC_ALL": "C"},
        )
    except subprocess.CalledProcessError as error:
        words = error.stderr.decode(errors="replace").strip()
        raise RuntimeError(f"{' '.join(command)} failed: {words}") from error
    except (OSError, subprocess.TimeoutExpired) as error:
        raise RuntimeError(f"{' '.join(command)} failed: {error}") from error
    return done.stdout
