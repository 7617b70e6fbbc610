"""A light node: namespaces of its own with a libvirtd inside, and an agent without privileges.

An anchor process holds the node's network, mount and UTS namespaces; libvirtd and the agent enter
them. `/var/lib`, `/run` and libvirt's directories are the node's own, and so is the boot id: each
start of a node binds a new one over the kernel's. Crashing a node kills all that runs in it.
"""

from __future__ import annotations

import contextlib
import grp
import json
import os
import pwd
import shutil
import uuid
from collections.abc import Iterable
from pathlib import Path

from msgspec import Struct

from agent.config import FILES_SOCKET, POOL_ROOTS
from tests.lab import files_socket, network, runtime
from tests.lab.commands import run
from tests.lab.faults import volatile_disks
from tests.lab.kvm_finding import share_finding
from tests.lab.layout import (
    AGENT_UID,
    LIBVIRT_GROUP,
    NODE_ARTEFACT_DIR,
    NODE_CONFIG_DIR,
    NODE_QEMU_PKI_DIR,
    NODE_STATE_DIR,
    QEMU_GROUP,
    QEMU_USER,
    SHARED_POOL_DIR,
    SHARED_POOL_IMAGE,
    STATE_DIR,
)
from tests.lab.link import SupervisorLink
from tests.lab.own_etc import mount_etc, write_etc
from tests.lab.processes import ProcessKey, find_by_mount, kill_all
from tests.lab.runtime import Release
from tests.lab.state import (
    OVN_PROGRAMS,
    agent_program,
    anchor_program,
    files_program,
    libvirtd_program,
    ovn_program,
    virtlockd_program,
    watchdog_program,
)
from tests.lab.supervisor import Program

POOLS = {
    "default": "/var/lib/libvirt/images",
    "novacron-console": "/var/lib/libvirt/novacron-console",
    "novacron-images": "/var/lib/libvirt/novacron-images",
    "shared": "/var/lib/libvirt/shared",
}
DEFINITIONS = Path("/etc/libvirt/qemu")
# What `LabPlan.volatile_disks` concerns. Console logs stay, since they are the tests' evidence.
VOLATILE = (Path(POOLS["default"]), Path(POOLS["novacron-images"]), NODE_STATE_DIR, DEFINITIONS)
QEMU_WRAPPER = Path(__file__).parent / "guests" / "qemu_wrapper"
FILES_CONFIG = Path("/etc/novacron-files.toml")
FILES_UNIT_OFF = "files-unit-off"
# While this file exists, a node boots without its shared pool.
POOL_AWAY = "shared-pool-away"
READY_FILE = "novacron-lab-ready"
# libvirtd asks every QEMU binary for its capabilities at its first start; slow disks take a while.
LIBVIRTD_START_LIMIT_S = 60.0

LIBVIRTD_CONF = """\
host_uuid = "{uuid}"
unix_sock_group = "{group}"
unix_sock_ro_perms = "0770"
unix_sock_rw_perms = "0770"
auth_unix_ro = "none"
auth_unix_rw = "none"
"""
# `tests/unit/harness/test_libvirt_settings.py` says why these differ from the settings that users
# have.
QEMU_CONF = """\
cgroup_controllers = []
namespaces = []
security_driver = "none"
stdio_handler = "file"
default_tls_x509_cert_dir = "{pki}"
default_tls_x509_verify = 1
migrate_tls_x509_cert_dir = "{pki}"
migrate_tls_x509_verify = 1
"""
# libvirtd takes the firmware's UUID from this program. All nodes would have the test machine's.
DMIDECODE = """\
#!/bin/sh
printf 'System Information\\n\\tManufacturer: Lab\\n\\tUUID: {uuid}\\n\\n'
"""
LEASES_CONF = 'lock_manager = "lockd"\n'
POOL_XML = "<pool type='dir'><name>{name}</name><target><path>{path}</path></target></pool>\n"

# /dev/kvm becomes what udev makes of it. Where root alone may open it, libvirtd (which asks as
# root) and QEMU (which is not) disagree about it, and libvirtd asks QEMU anew at every call.
INIT = """\
set -e
hostname {name}
{volatile_disks}
if [ -e /dev/kvm ]; then
    rm -f {dir}/kvm
    mknod -m 0660 {dir}/kvm c 10 232
    chgrp kvm {dir}/kvm
    mount --bind {dir}/kvm /dev/kvm
fi
mount --bind {dir}/boot_id /proc/sys/kernel/random/boot_id
mount --bind {dir}/dmidecode /usr/sbin/dmidecode
{etc}
mount --rbind {dir}/etc-libvirt /etc/libvirt
mount --bind {dir}/var-log-libvirt /var/log/libvirt
mount --mkdir --bind {dir}/var-log-swtpm /var/log/swtpm
mount --bind {dir}/var-cache-libvirt /var/cache/libvirt
mount --bind {runtime} {dir}/var-lib{runtime_in_var_lib}
{runtime_mounts}
{artefacts}
[ -e {dir}/{pool_away} ] || mount {shared_pool} {shared_pool_in_node}
mount --bind {run} /run
# QEMU finds its modules and firmware relative to its own path.
install -D /dev/null /run/real-qemu/bin/qemu-system-x86_64
ln -s /usr/lib /usr/share /run/real-qemu
mount --bind /usr/bin/qemu-system-x86_64 /run/real-qemu/bin/qemu-system-x86_64
mount --bind {qemu_wrapper} /usr/bin/qemu-system-x86_64
# libvirt does not know that the shared pool is shared. Unless all nodes state the same boot time,
# the source of a migration gives the guest's files back to root, which it would not do on NFS.
echo '[2] [00000] [~~  ] [reboot ] [~ ] [- ] [0.0.0.0 ] [2020-01-01T00:00:00,000000+00:00]' |
    utmpdump --reverse >/run/utmp 2>/dev/null
mount --rbind {dir}/var-lib /var/lib
install -d -o tss /var/lib/swtpm-localca
mount -t sysfs sysfs /sys
ip link set lo up
touch /run/{ready}
exec sleep infinity
"""


class LightNode(Struct, frozen=True, kw_only=True):
    """One node; ``directory`` holds all its files, as the root namespace sees them."""

    name: str
    address: str
    zone: str = "a"
    artefact_dir: Path | None = None
    disk_leases: bool = False
    volatile_disks: bool = False

    @property
    def directory(self) -> Path:
        return STATE_DIR / "nodes" / self.name

    @property
    def libvirt_socket(self) -> Path:
        return self.directory / "run" / "libvirt" / "libvirt-sock"

    @property
    def files_socket(self) -> Path:
        return self.directory / FILES_SOCKET.relative_to("/")

    @property
    def libvirt_uri(self) -> str:
        """The node's libvirtd for a client in the root namespace."""
        return f"qemu+unix:///system?socket={self.libvirt_socket}"

    def inside(self, path: Path | str) -> Path:
        """Return where a file of the node's `/var/lib` or `/etc/libvirt` is for the machine.

        One on a volatile disk exists only while the node is on.
        """
        if self.volatile_disks and any(map(Path(path).is_relative_to, VOLATILE)):
            return self.directory / "root" / Path(path).relative_to("/")
        return self._stored(path)

    def _stored(self, path: Path | str) -> Path:
        if Path(path).is_relative_to("/etc/libvirt"):
            return self.directory / "etc-libvirt" / Path(path).relative_to("/etc/libvirt")
        return self.directory / "var-lib" / Path(path).relative_to("/var/lib")

    def _images(self) -> dict[Path, Path]:
        places = VOLATILE if self.volatile_disks else ()
        return {place: self.directory / f"{self.name}-{place.name}.ext4" for place in places}

    def prepare(self) -> None:
        """Write the node's files once; its disks and records then survive its restarts."""
        for part in ("run", "etc-libvirt", "var-log-libvirt", "var-cache-libvirt", "var-lib"):
            (self.directory / part).mkdir(parents=True)
        (self.directory / "var-log-libvirt" / "qemu").mkdir()
        (self.directory / "var-log-swtpm").mkdir()
        self._write_libvirt_files()
        self._write_accounts()
        self.set_pool_roots(POOL_ROOTS)
        write_dmidecode(self.directory / "dmidecode")
        # QEMU's user runs it. A needless chmod would invalidate libvirt's cached capabilities.
        if QEMU_WRAPPER.stat().st_mode & 0o755 != 0o755:
            QEMU_WRAPPER.chmod(0o755)
        for place in (NODE_ARTEFACT_DIR, NODE_CONFIG_DIR, NODE_STATE_DIR, runtime.RUNTIME_DIR):
            self._stored(place).mkdir(parents=True)
        os.chown(self._stored(NODE_STATE_DIR), AGENT_UID, AGENT_UID)
        for place, image in self._images().items():
            self._stored(place).mkdir(exist_ok=True)
            volatile_disks.create(image, like=self._stored(place))
        (self.directory / "init.sh").write_text(self._init_script())

    def boot(self, link: SupervisorLink) -> None:
        """Start the node with a new boot id: its anchor, its cable and its libvirtd."""
        run_dir = self.directory / "run"
        shutil.rmtree(run_dir)
        (run_dir / "lock").mkdir(parents=True)
        # As systemd-tmpfiles makes it on other nodes.
        qemu_dir = run_dir / "novacron" / "disks"
        qemu_dir.mkdir(parents=True, mode=0o710)
        os.chown(qemu_dir, AGENT_UID, grp.getgrnam(QEMU_GROUP).gr_gid)
        (self.directory / "boot_id").write_text(f"{uuid.uuid4()}\n")
        namespaces = ("--mount", "--uts", "--net", "--propagation=private")
        script = str(self.directory / "init.sh")
        anchor = link.start(
            Program(
                name=anchor_program(self.name),
                arguments=("unshare", *namespaces, "/bin/sh", script),
                environment=runtime.environment(Path("/")),
                restart=False,
            )
        )
        link.wait_for(
            anchor_program(self.name),
            (run_dir / READY_FILE).exists,
            f"node {self.name} to mount its files",
        )
        if self.volatile_disks:
            (self.directory / "root").symlink_to(f"/proc/{anchor}/root")
        network.plug_node(self.name, self.address, anchor)
        if self.disk_leases:
            self._start_daemon(link, anchor, virtlockd_program(self.name), "/usr/sbin/virtlockd")
            link.wait_for(
                virtlockd_program(self.name),
                (run_dir / "libvirt" / "virtlockd-sock").exists,
                f"node {self.name}'s virtlockd",
            )
        self._start_daemon(link, anchor, libvirtd_program(self.name), "/usr/sbin/libvirtd")
        if not (self.directory / FILES_UNIT_OFF).exists():
            self.enable_files_unit(link)

    def enable_files_unit(self, link: SupervisorLink) -> None:
        """Start ``novacron-files.socket``, now and at each boot; its log has every request."""
        (self.directory / FILES_UNIT_OFF).unlink(missing_ok=True)
        anchor, name = link.pid_of(anchor_program(self.name)), files_program(self.name)
        self._start_daemon(link, anchor, name, *files_socket.command(FILES_SOCKET, FILES_CONFIG))
        link.wait_for(name, self.files_socket.is_socket, f"node {self.name}'s {FILES_SOCKET}")

    def disable_files_unit(self, link: SupervisorLink) -> None:
        """Make this a node without ``novacron-files.socket``, also after its next boot."""
        (self.directory / FILES_UNIT_OFF).touch()
        link.stop(files_program(self.name))

    def set_pool_roots(self, roots: Iterable[str]) -> None:
        """Let ``novacron-files.socket`` serve pools below these, besides the node's own."""
        own = [path for name, path in POOLS.items() if name != "novacron-console"]
        config = self.directory / FILES_CONFIG.relative_to("/")
        config.write_text(f'user = "novacron-agent"\nroots = {json.dumps([*own, *roots])}\n')
        config.chmod(0o644)

    def wait_for_libvirtd(self, link: SupervisorLink) -> None:
        """Return once the node's libvirtd listens; raises LabError."""
        link.wait_for(
            libvirtd_program(self.name),
            self.libvirt_socket.exists,
            f"node {self.name}'s libvirtd",
            limit_s=LIBVIRTD_START_LIMIT_S,
        )

    def start_agent(self, link: SupervisorLink, release: Release = Release.PRESENT) -> int:
        """Start the agent under its own id, in the groups of libvirt and QEMU; returns its pid."""
        share_finding(self.inside(NODE_STATE_DIR), self.boot_id())
        return link.start(
            Program(
                name=agent_program(self.name),
                arguments=self._agent_command(link),
                environment=runtime.environment(NODE_STATE_DIR, release) | runtime.AGENT_TUNING,
            )
        )

    def run_agent(self, link: SupervisorLink, verb: str) -> None:
        """Run a verb of the agent as its user, to its end."""
        environment = runtime.environment(NODE_STATE_DIR)
        run("env", *(f"{k}={v}" for k, v in environment.items()), *self._agent_command(link), verb)

    def _agent_command(self, link: SupervisorLink) -> tuple[str, ...]:
        groups = (grp.getgrnam(name).gr_gid for name in (LIBVIRT_GROUP, QEMU_GROUP))
        return (
            *entering(link.pid_of(anchor_program(self.name))),
            *runtime.unprivileged(AGENT_UID, *groups),
            *(runtime.python(), "-m", "agent", "--config", str(NODE_CONFIG_DIR / "agent.toml")),
        )

    def crash(self, link: SupervisorLink, *, keeps_journals: bool = False) -> None:
        """Fail the node as its power supply would: nothing in it gets to say goodbye.

        ``keeps_journals`` concerns volatile disks: see ``volatile_disks.losing_cache``.
        """
        # First, since a killed process's connections are closed by the kernel, which others hear.
        network.unplug_node(self.name)
        kinds = (agent_program, files_program, libvirtd_program, virtlockd_program, anchor_program)
        names = [ovn_program(self.name, daemon) for daemon in OVN_PROGRAMS]
        names += [program(self.name) for program in (watchdog_program, *kinds)]
        programs = [name for name in names if link.program(name) is not None]
        for program in programs:
            link.set_restart(program, False)
        root = self.directory / "root"
        with contextlib.ExitStack() as disks:
            for place, image in self._images().items() if root.exists() else ():
                directory = self.inside(place)
                disks.enter_context(
                    volatile_disks.losing_cache(image, directory, keeps_journal=keeps_journals)
                )
            root.unlink(missing_ok=True)
            kill_all(self.processes)
        for program in programs:
            link.stop(program)

    def processes(self) -> list[ProcessKey]:
        """Return every living process in the node: guests, too."""
        return find_by_mount(f"{STATE_DIR.name}/nodes/{self.name}/var-lib")

    def boot_id(self) -> str:
        """Return the boot id of the node's last start."""
        return (self.directory / "boot_id").read_text().strip()

    def _start_daemon(self, link: SupervisorLink, anchor: int, program: str, *command: str) -> None:
        link.start(
            Program(
                name=program,
                arguments=(*entering(anchor), *command),
                environment=runtime.environment(Path("/")),
            )
        )

    def _write_libvirt_files(self) -> None:
        qemu = pwd.getpwnam(QEMU_USER)
        etc = self.directory / "etc-libvirt"
        own = uuid.uuid5(uuid.NAMESPACE_DNS, f"{self.name}.lab.novacron.invalid")
        etc.joinpath("libvirtd.conf").write_text(
            LIBVIRTD_CONF.format(uuid=own, group=LIBVIRT_GROUP)
        )
        conf = QEMU_CONF.format(pki=NODE_QEMU_PKI_DIR) + LEASES_CONF * self.disk_leases
        etc.joinpath("qemu.conf").write_text(conf)
        autostart = etc / "storage" / "autostart"
        autostart.mkdir(parents=True)
        for name, path in POOLS.items():
            place = self._stored(path)
            place.mkdir(parents=True)
            os.chown(place, qemu.pw_uid, qemu.pw_gid)
            place.chmod(0o711)
            (etc / "storage" / f"{name}.xml").write_text(POOL_XML.format(name=name, path=path))
            (autostart / f"{name}.xml").symlink_to(f"/etc/libvirt/storage/{name}.xml")

    def _write_accounts(self) -> None:
        """Give the agent's id a name inside the node; the machine's own files stay as they are."""
        write_etc(self.directory, "novacron-agent", AGENT_UID, NODE_STATE_DIR)
        # libvirtd looks its own name up for every guest; without this it asks a name server.
        hosts = f"127.0.0.1 localhost\n{self.address} {self.name}\n"
        (self.directory / "etc" / "hosts").write_text(hosts)

    def _init_script(self) -> str:
        inside_runtime = self.inside(runtime.RUNTIME_DIR)
        artefacts = ""
        if self.artefact_dir is not None:
            artefacts = f"mount --bind -o ro {self.artefact_dir} {self.inside(NODE_ARTEFACT_DIR)}"
        # mount gives all nodes the same loop device, and so one file system.
        has_image = SHARED_POOL_IMAGE.exists()
        shared_pool = f"-o loop {SHARED_POOL_IMAGE}" if has_image else f"--bind {SHARED_POOL_DIR}"
        return INIT.format(
            name=self.name,
            dir=self.directory,
            volatile_disks="\n".join(
                volatile_disks.mount_command(image, self._stored(place))
                for place, image in self._images().items()
            ),
            etc=mount_etc(self.directory),
            runtime=runtime.RUNTIME_DIR,
            runtime_in_var_lib="/" + str(runtime.RUNTIME_DIR.relative_to("/var/lib")),
            runtime_mounts="\n".join(runtime.mounts(inside_runtime)),
            artefacts=artefacts,
            pool_away=POOL_AWAY,
            shared_pool=shared_pool,
            shared_pool_in_node=self.inside(POOLS["shared"]),
            run=self.directory / "run",
            qemu_wrapper=QEMU_WRAPPER,
            ready=READY_FILE,
        )


def write_dmidecode(path: Path) -> None:
    """Write the program that gives a node a firmware UUID of its own."""
    path.write_text(DMIDECODE.format(uuid=uuid.uuid4()))
    path.chmod(0o755)


def entering(anchor: int) -> tuple[str, ...]:
    """Return the words before a command that runs it in the node of this anchor."""
    return ("nsenter", f"--target={anchor}", "--mount", "--uts", "--net", "--wd=/", "--")
