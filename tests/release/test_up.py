"""`novacron up` from a wheel, outside a checkout, on a machine with libvirt: its VMs outlive it."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import sys
import sysconfig
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from shared.runtime.physical_disks import disks_of
from tests.contract.libvirt_process import LibvirtProcess
from tests.contract.own_machine import inside, own_machine
from tests.release.build import build_whole

pytestmark = [pytest.mark.libvirt, pytest.mark.etcd]

# Two cores may be shared with other tests; all is up after some seconds.
LIMIT_S = 120.0
PACKAGES = "/opt/packages"
PASSPHRASE = "/etc/novacron/backup-passphrase"
# Writes a character to the serial port with each tick of the clock: a guest that is seen to live.
BOOT_SECTOR = bytes.fromhex("baf803b02beefbf4ebfb").ljust(510, b"\0") + b"\x55\xaa"
OTHERS = (
    "<domain type='qemu'><name>old</name><memory>65536</memory><os><type>hvm</type></os></domain>"
)


@pytest.fixture(scope="module")
def environment(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return an environment with the wheel, in a directory that is closed to other users."""
    place = tmp_path_factory.mktemp("installed")
    made = place / "environment"
    subprocess.run((sys.executable, "-m", "venv", "--without-pip", made), check=True)
    pip = (sys.executable, "-m", "pip", "--python", made / "bin" / "python", "--quiet")
    subprocess.run((*pip, "install", "--no-deps", build_whole(place)), check=True, cwd="/")
    (packages,) = made.glob("lib/python*/site-packages")
    # What the project needs, without the project itself.
    (packages / "needed.pth").write_text(f"{PACKAGES}\n")
    return made


class Machine:
    """Somebody's machine, and what they type there."""

    def __init__(self, libvirt: LibvirtProcess, environment: Path, home: Path) -> None:
        self.libvirt = libvirt
        self._novacron = environment / "bin" / "novacron"
        self._environ = {"HOME": str(home), "PATH": os.environ["PATH"]}

    def novacron(self, *words: str) -> str:
        done = subprocess.run(
            (*self.libvirt.inside, self._novacron, *words),
            env=self._environ,
            cwd="/",
            capture_output=True,
            text=True,
            timeout=LIMIT_S,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    @contextlib.contextmanager
    def up(self, *options: str) -> Iterator[str]:
        """Run `novacron up` for the length of the block, and end it with Ctrl-C."""
        # What a shell runs in the background ignores Ctrl-C, and this test may run there.
        listening = ("env", "--default-signal=INT")
        with subprocess.Popen(
            (*self.libvirt.inside, *listening, self._novacron, "up", *options),
            env=self._environ,
            cwd="/",
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            umask=0o077,  # as on hardened machines
            text=True,
        ) as entered:
            assert entered.stdout is not None
            output = ""
            while "Ctrl-C stops" not in output:
                line = entered.stdout.readline()
                assert line, output
                output += line
            try:
                yield output
            finally:
                child = Path(f"/proc/{entered.pid}/task/{entered.pid}/children").read_text()
                os.kill(int(child), signal.SIGINT)
                try:
                    assert entered.wait(LIMIT_S) == 0
                finally:
                    entered.kill()


@pytest.fixture
def machine(environment: Path, tmp_path: Path) -> Iterator[Machine]:
    with own_machine() as libvirt:
        inside(libvirt, "mkdir", PACKAGES)
        inside(libvirt, "mount", "--bind", sysconfig.get_path("purelib"), PACKAGES)
        subprocess.run(
            ("virsh", "-c", libvirt.uri, "define", "/dev/stdin"), input=OTHERS.encode(), check=True
        )
        yield Machine(libvirt, environment, tmp_path)


def test_vms_outlive_a_cell_that_is_found_again(machine: Machine, tmp_path: Path) -> None:
    (tmp_path / "disk.raw").write_bytes(BOOT_SECTOR.ljust(1024**2, b"\0"))
    with machine.up() as output:
        assert "1 existing domain is not managed" in output
        assert "already running here" in machine.novacron("up")
        assert processes(machine) >= {("novacron", "controlplane"), ("novacron-agent", "agent")}
        machine.novacron("image", "upload", "ticks", str(tmp_path / "disk.raw"))
        size = ("--vcpus", "1", "--memory", "64MiB", "--disk", "root=1")
        machine.novacron("vm", "create", "web-1", *size, "--image", "ticks")
        assert ("novacron-vault", "vault") in processes(machine)
        assert PASSPHRASE in output
        assert inside(machine.libvirt, "cat", PASSPHRASE).strip() not in output
        machine.novacron("backup", "run", "web-1")
    running = machine.libvirt.virsh("list", "--name").split()
    assert len(running) == 1
    before = machine.libvirt.virsh("domid", running[0])
    assert processes(machine) == set()

    with machine.up():
        assert "web-1" in machine.novacron("vm", "ls", "--phase", "Running")
        assert "+++" in machine.novacron("vm", "logs", "web-1")
        backup = machine.novacron("backup", "ls", "-o", "name").strip()
        machine.novacron("backup", "restore", backup, "--name", "web-2")
        await_ticks(machine, "web-2")
    assert machine.libvirt.virsh("domid", running[0]) == before


@pytest.mark.long
def test_vault_is_added_when_possible_and_stays_removed(machine: Machine, tmp_path: Path) -> None:
    libvirt, borg = machine.libvirt, "/usr/lib/python3/dist-packages"
    inside(libvirt, "mount", "-t", "tmpfs", "tmpfs", borg)
    start_sshd(machine, 8446)
    with machine.up() as output:
        assert "sudo apt install borgbackup" in output
        assert "8446 (vault) is in use by sshd" in output
        assert "backup run" not in output
    inside(libvirt, "umount", borg)
    inside(libvirt, "sh", "-c", "kill $(cat /run/sshd.pid)")

    (tmp_path / "disk.raw").write_bytes(BOOT_SECTOR.ljust(1024**2, b"\0"))
    with machine.up():
        machine.novacron("image", "upload", "ticks", str(tmp_path / "disk.raw"))
        machine.novacron("vm", "create", "a", "--vcpus=1", "--memory=64MiB", "--image=ticks")
        machine.novacron("backup", "run", "a")
        backup = machine.novacron("backup", "ls", "-o", "name")
        vault = machine.novacron("backup", "vault", "ls", "-o", "name").strip()
        machine.novacron("backup", "target", "rm", "local", "--yes")
    # The node joins again, although a vault has its name.
    inside(libvirt, "rm", "/var/lib/novacron/agent/tls/agent.pem")
    with machine.up("--address", "127.0.0.2"):
        assert machine.novacron("backup", "target", "ls", "-o", "name") == ""
        machine.novacron("backup", "vault", "rm", vault, "--yes")
    with machine.up() as output:
        assert "--vault adds it again" in output
        assert ("novacron-vault", "vault") not in processes(machine)
    with machine.up("--vault"):
        assert machine.novacron("backup", "ls", "-o", "name") == backup


@pytest.mark.long
def test_import_works_at_once_and_doctor_sees_the_disk(machine: Machine, tmp_path: Path) -> None:
    for name in ("source", "backups"):
        (tmp_path / name).mkdir()
    (tmp_path / "source/office.raw").write_bytes(BOOT_SECTOR.ljust(1024**2, b"\0"))
    inside(machine.libvirt, "mount", "--bind", "--mkdir", tmp_path / "backups", "/srv/backups")
    start_sshd(machine, 22)
    with machine.up():
        source = f"files://root@127.0.0.1{tmp_path}/source"
        line = machine.novacron("import", "source", "create", "nas", source, "--yes")
        inside(machine.libvirt, "sh", "-c", 'echo "$1" > /run/authorized_keys', "sh", line)
        machine.novacron("flavor", "create", "least", "--vcpus", "1", "--memory", "64MiB")
        machine.novacron("import", "copy", "nas", "office", "--flavor", "least")
        machine.novacron("import", "start", "office", "--confirm-off")
        await_ticks(machine, "office")
        code = "backup_same_disk" if disks_of(tmp_path) else "backup_disk_unknown"
        await_output(machine, code, "api", "GET", "findings")


def start_sshd(machine: Machine, port: int) -> None:
    """Start an SSH server in the machine's namespaces, with which it ends."""
    script = (
        "mkdir -p /run/sshd && ssh-keygen -q -t ed25519 -N '' -f /run/host_key && "
        f"/usr/sbin/sshd -f /dev/null -h /run/host_key -o ListenAddress=127.0.0.1:{port} "
        "-o AuthorizedKeysFile=/run/authorized_keys -o StrictModes=no"
    )
    inside(machine.libvirt, "sh", "-c", script)


def await_ticks(machine: Machine, vm: str) -> None:
    await_output(machine, "+++", "vm", "logs", vm)


def await_output(machine: Machine, text: str, *words: str) -> None:
    deadline_s = time.monotonic() + LIMIT_S
    while text not in (output := machine.novacron(*words)):
        assert time.monotonic() < deadline_s, output
        time.sleep(0.5)


def processes(machine: Machine) -> set[tuple[str, str]]:
    """Return who runs which of the cell's Python programs."""
    listed = inside(machine.libvirt, "ps", "-eww", "-o", "user:20=", "-o", "args=")
    return set(re.findall(r"^(\S+) .* -m (controlplane|agent|vault) --config", listed, re.M))
