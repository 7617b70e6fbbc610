"""A libvirtd of the tests' own, in mount, network and process namespaces that end with it.

Owns one temporary directory and the processes inside its namespaces; never touches the machine's
own libvirt, its bridges or its processes. The first process inside ends when this one lets go of
its standard input, even by dying, and everything inside, QEMUs included, ends with it.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

from tests.lab.capabilities import restore_capabilities, save_capabilities
from tests.lab.start_guard import script as start_guard_script
from tests.machine_cache import MACHINE_CACHE

BRIDGE = "br-test"
# For documentation only (RFC 5737): never a network that the machine is in.
PAIR_ADDRESSES = ("192.0.2.1", "192.0.2.2")
_CABLE = "cable"

_START_TIMEOUT_S = 30
_END_TIMEOUT_S = 20
_POLL_S = 0.02
_PRIVATE = (
    *("run", "etc/libvirt", "var/lib/libvirt", "var/log/libvirt", "var/cache/libvirt"),
    *("var/lib/swtpm-localca", "var/log/swtpm"),
)

# Private copies of everything that a libvirtd writes; /run needs a lock directory for consoles.
# /dev/kvm becomes what udev makes of it: otherwise libvirt, which asks as root, and QEMU, which is
# not, disagree about it, and libvirt probes QEMU anew on every call. Children are reaped by being
# ignored: libvirt waits for the end of each QEMU, which is an orphan, and not every machine's
# first process reaps at once. A root of another Debian, where libvirtd is to run, sees the same
# directories, and the cache with what guests boot from.
_ENTER = f"""
set -e
mount --make-rprivate /
for directory in {" ".join(_PRIVATE)}; do
    mkdir -p "/$directory"
    mount --bind "$1/$directory" "/$directory"
done
if [ -e /dev/kvm ]; then
    mknod -m 0660 "$1/kvm" c 10 232
    chgrp kvm "$1/kvm"
    mount --bind "$1/kvm" /dev/kvm
fi
mount --bind "$1/hosts" /etc/hosts
hostname "$2"
if [ -n "$3" ]; then
    # Shared: what is mounted there later is mounted on both sides. First: it would hide what is
    # mounted in a root that lies there itself.
    mount --bind /tmp /tmp
    mount --make-shared /tmp
    for directory in {" ".join(_PRIVATE)}; do
        mkdir -p "$3/$directory"
        mount --bind "/$directory" "$3/$directory"
    done
    mkdir -p "$3$4"
    mount --bind "$4" "$3$4"
    mount --bind /tmp "$3/tmp"
    mount --bind "$1/hosts" "$3/etc/hosts"
    mount --rbind /dev "$3/dev"
    mount -t proc proc "$3/proc"
    mount -t sysfs sysfs "$3/sys"
    [ ! -e /dev/kvm ] || chroot "$3" chgrp kvm /dev/kvm
fi
chroot "$3/" chown tss /var/lib/swtpm-localca
mount -t sysfs sysfs /sys
ip link set lo up
ip link add {BRIDGE} type bridge
ip link set {BRIDGE} up
echo ready
exec env --ignore-signal=CHLD cat
"""

LIBVIRTD_CONF = """\
host_uuid = "{uuid}"
auth_unix_ro = "none"
auth_unix_rw = "none"
unix_sock_rw_perms = "0770"
log_filters = "3:util"
log_outputs = "2:stderr"
"""

# `tests/unit/harness/test_libvirt_settings.py` says why these differ from the settings that users
# have.
QEMU_CONF = """\
cgroup_controllers = []
namespaces = []
security_driver = "none"
stdio_handler = "file"
"""
LEASES_CONF = 'lock_manager = "lockd"\n'


class LibvirtProcess:
    """One libvirtd, which can die and come back while its QEMUs live on."""

    def __init__(
        self, root: Path, holder: subprocess.Popen[bytes], debian_root: Path | None
    ) -> None:
        first = _only_child(holder.pid)
        self.root = root
        self.socket = root / "run/libvirt/libvirt-sock"
        self.uri = f"qemu+unix:///system?socket={self.socket}"
        self.pool_dir = root / "images"
        self.console_dir = root / "console"
        self.image_dir = root / "novacron-images"
        self.network_dir = Path(f"/proc/{first}/root/sys/class/net")
        self.route_file = Path(f"/proc/{first}/net/route")
        self._first = first
        self.inside = (
            *("nsenter", "--mount", "--uts", "--net", "--pid", "--target", str(first), "--"),
        )
        self._program = ("libvirtd",)
        if debian_root is not None:
            self._program = ("chroot", str(debian_root), "libvirtd")
        self._entered: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int:
        """The process that holds its namespaces."""
        return self._first

    def start(self) -> None:
        """Start libvirtd and wait until its socket answers."""
        assert self._entered is None, "one libvirtd at a time"
        with (self.root / "libvirtd.log").open("ab") as log:
            self._entered = subprocess.Popen(
                [*self.inside, *self._program], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        deadline = time.monotonic() + _START_TIMEOUT_S
        while not self._answers():
            if self._entered.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError((self.root / "libvirtd.log").read_text(errors="replace"))
            time.sleep(_POLL_S)

    def start_virtlockd(self) -> subprocess.Popen[bytes]:
        """Start virtlockd and wait until it listens; it ends with the namespaces."""
        command = [*self.inside, *self._program[:-1], "virtlockd"]
        with (self.root / "libvirtd.log").open("ab") as log:
            daemon = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        deadline = time.monotonic() + _START_TIMEOUT_S
        while not (self.root / "run/libvirt/virtlockd-sock").exists():
            assert daemon.poll() is None, "virtlockd has ended"
            assert time.monotonic() < deadline, "virtlockd does not listen"
            time.sleep(_POLL_S)
        return daemon

    def start_guard(self) -> subprocess.Popen[bytes]:
        """Start the start guard, which sees only this libvirtd; it ends with the namespaces."""
        command = [*self.inside, "sh", "-c", start_guard_script()]
        with (self.root / "libvirtd.log").open("ab") as log:
            return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def signal_libvirtd(self, number: signal.Signals) -> None:
        """Send libvirtd a signal."""
        assert self._entered is not None, "it runs"
        os.kill(_only_child(self._entered.pid), number)
        if number == signal.SIGCONT:
            # nsenter stops itself along with its child.
            self._entered.send_signal(number)

    def kill(self) -> None:
        """Kill libvirtd as a crash would; its QEMUs go on."""
        assert self._entered is not None, "it runs"
        self.signal_libvirtd(signal.SIGKILL)
        self._entered.wait()
        self._entered = None

    def end(self) -> None:
        """Kill libvirtd without a restart; does nothing when it does not run."""
        if self._entered is not None:
            with contextlib.suppress(ProcessLookupError):
                self.signal_libvirtd(signal.SIGCONT)
            self.kill()

    def signal_qemu(self, domain: str, number: signal.Signals) -> None:
        """Send a running domain's QEMU a signal. Raises FileNotFoundError for one not running."""
        pid = self._qemu_pid(domain)
        subprocess.run([*self.inside, "kill", f"-{number.value}", str(pid)], check=True)

    @contextlib.contextmanager
    def killing_qemu_at_flush(self, domain: str, volume: str) -> Iterator[None]:
        """Within the block, kill a domain's QEMU as it flushes a volume of the default pool."""
        pid = self._qemu_pid(domain)
        files = Path(f"/proc/{self._first}/root/proc/{pid}/fd").iterdir()
        path = next(str(file.readlink()) for file in files if file.readlink().name == volume)
        inject = ("-e", "trace=fdatasync", "-e", "inject=fdatasync:signal=KILL", "-P", path)
        command = [*self.inside, "strace", "-f", "-o", os.devnull, *inject, "-p", str(pid)]
        with subprocess.Popen(command, stderr=subprocess.PIPE) as strace:
            assert strace.stderr is not None
            assert b"attached" in strace.stderr.readline()
            try:
                yield
            except BaseException:
                self.signal_qemu(domain, signal.SIGKILL)  # strace ends with it
                raise

    def has_ended_qemu(self, domain: str) -> bool:
        """Tell whether a QEMU that is stopped was sent the signal by which libvirtd ends it."""
        status = Path(f"/proc/{self._first}/root/proc/{self._qemu_pid(domain)}/status").read_text()
        pending = int(status.partition("ShdPnd:")[2].split()[0], 16)
        return bool(pending & (1 << (signal.SIGTERM - 1)))

    def direct_files(self, domain: str) -> set[str]:
        """Return the names of the files that a domain's QEMU has open with direct I/O."""
        qemu = Path(f"/proc/{self._first}/root/proc/{self._qemu_pid(domain)}")
        found = set()
        for info in (qemu / "fdinfo").iterdir():
            if int(info.read_text().partition("flags:")[2].split()[0], 8) & os.O_DIRECT:
                found.add((qemu / "fd" / info.name).readlink().name)
        return found

    def plug_into(self, other: LibvirtProcess) -> None:
        """Lay a cable to another one's network: PAIR_ADDRESSES are on its two ends."""
        peer = ("peer", "name", _CABLE, "netns", str(other._first))
        self.ip("link", "add", _CABLE, "type", "veth", *peer)
        for end, address in zip((self, other), PAIR_ADDRESSES, strict=True):
            end.ip("address", "add", f"{address}/24", "dev", _CABLE)
            end.ip("link", "set", _CABLE, "up")

    def virsh(self, *arguments: str) -> str:
        """Do something behind the driver's back."""
        done = subprocess.run(
            ["virsh", "-c", self.uri, *arguments],
            capture_output=True,
            timeout=_START_TIMEOUT_S,
            check=True,
        )
        return done.stdout.decode()

    def _qemu_pid(self, domain: str) -> int:
        return int((self.root / f"run/libvirt/qemu/{domain}.pid").read_text())

    def ip(self, *arguments: str) -> None:
        entering = ("nsenter", "--net", "--target", str(self._first), "--")
        subprocess.run([*entering, "ip", *arguments], check=True)

    def _answers(self) -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            return probe.connect_ex(str(self.socket)) == 0


@contextlib.contextmanager
def libvirt_process(
    debian_root: Path | None = None, name: str = "node", *, disk_leases: bool = True
) -> Iterator[LibvirtProcess]:
    """Run a private libvirtd for the length of the block; nothing of it is left afterwards.

    It and its QEMUs are this machine's own, or those of the root that is given. ``name`` is its
    node's: libvirt moves nothing between two nodes of one name. ``disk_leases`` are on, as on a
    node with a shared pool.
    """
    # Short and outside any test's own directory: a unix socket's path holds 107 bytes only, and
    # QEMU's user must be able to pass through.
    root = Path(tempfile.mkdtemp(prefix="ncv"))
    root.chmod(0o755)
    try:
        holder = _hold_namespaces(root, name, debian_root)
        process = LibvirtProcess(root, holder, debian_root)
        cache, kind = root / "var/cache/libvirt", "other-debian" if debian_root else "contract"
        daemons = []
        try:
            restore_capabilities(cache, kind)
            (root / "etc/libvirt/qemu.conf").write_text(QEMU_CONF + LEASES_CONF * disk_leases)
            if disk_leases:
                daemons = [process.start_virtlockd(), process.start_guard()]
            process.start()
            yield process
            save_capabilities(cache, kind)
        finally:
            process.end()
            _end(holder)
            for daemon in daemons:
                daemon.wait(_END_TIMEOUT_S)
    finally:
        shutil.rmtree(root)


@contextlib.contextmanager
def libvirt_pair(
    debian_root: Path | None = None,
) -> Iterator[tuple[LibvirtProcess, LibvirtProcess]]:
    """Run two libvirtds whose QEMUs reach each other: under PAIR_ADDRESSES, over a cable."""
    with libvirt_process(debian_root, "one") as one, libvirt_process(debian_root, "two") as two:
        one.plug_into(two)
        yield one, two


def _hold_namespaces(root: Path, name: str, debian_root: Path | None) -> subprocess.Popen[bytes]:
    for directory in (*_PRIVATE, "run/lock", "etc/libvirt/qemu"):
        (root / directory).mkdir(parents=True)
    (root / "etc/libvirt/libvirtd.conf").write_text(LIBVIRTD_CONF.format(uuid=uuid.uuid4()))
    (root / "hosts").write_text(f"127.0.0.1 localhost {name}\n")
    command = ["unshare", "--mount", "--uts", "--net", "--pid", "--fork", "--mount-proc"]
    holder = subprocess.Popen(
        [*command, "sh", "-c", _ENTER, "sh", root, name, debian_root or "", MACHINE_CACHE],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert holder.stdout is not None, "it is a pipe"
    said = holder.stdout.readline()
    if said != b"ready\n":
        words = (said + holder.communicate()[0]).decode()
        raise RuntimeError(f"no namespaces of our own: {words}")
    return holder


def _end(holder: subprocess.Popen[bytes]) -> None:
    """End the first process inside; the kernel ends the others before that one is gone."""
    assert holder.stdin is not None, "it is a pipe"
    assert holder.stdout is not None, "it is a pipe"
    holder.stdin.close()
    holder.wait(_END_TIMEOUT_S)
    holder.stdout.close()


def _only_child(pid: int) -> int:
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
