"""A Ceph cluster for tests: one monitor, one manager, and one OSD on a file.

It has its own network namespace without a route out, and its own process namespace. Its daemons
and its directory go away when the test process closes a pipe, even by dying. Nothing in /etc/ceph
is read or written. Clients reach it after ``connect`` or ``connect_lab``, or behind ``inside``.
"""

from __future__ import annotations

import atexit
import contextlib
import functools
import itertools
import json
import re
import signal
import subprocess
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Literal

from shared.parts.pools import CephSource
from tests.lab.commands import attempt, run
from tests.lab.layout import BRIDGE, PREFIX_LENGTH, SUBNET, VETH_PREFIX, LabError, require_root
from tests.lab.network import mac_of, throttled

Daemon = Literal["mon", "mgr", "osd"]

# Above the addresses of the lab's nodes and their management controllers.
ADDRESS = f"{SUBNET}.254"
_CLIENT_ADDRESSES = [f"{SUBNET}.{number}" for number in range(220, 254)]
POOL = "vms"
USER = "novacron"
OSD_BYTES = 64 << 30  # the file is sparse

_IDS: dict[Daemon, str] = {"mon": "a", "mgr": "a", "osd": "0"}
_LAB_PORT = f"{VETH_PREFIX}ceph"
_TIMEOUT_S = 120.0
_POLL_S = 0.2

_ENTER = f"""
set -e
ip link set lo up
ip link add switch address {mac_of(ADDRESS)} type bridge
ip address add {ADDRESS}/{PREFIX_LENGTH} dev switch
ip link set switch up
echo ready
exec env --ignore-signal=CHLD cat
"""
_HOLD = 'unshare --net --pid --fork --mount-proc sh -c "$1"; rm -rf "$2"'

# The manager only collects usage figures: its module path is empty.
_CONFIG = """\
[global]
fsid = {fsid}
mon host = {monitor}
keyring = {root}/keyring
run dir = {root}
crash dir = {root}
admin socket =
log file = {root}/$name.log
mon cluster log to file = false
auth allow insecure global id reclaim = false
mon data = {root}/mon
mon data avail crit = 0
mon allow pool size one = true
mon tick interval = 1
paxos propose interval = 0.05
paxos min wait = 0.01
mgr data = {root}/mgr
mgr module path = {root}/mgr
mgr initial modules =
mgr stats period = 2
ms async op threads = 1
osd data = {root}/osd
osd pool default size = 1
osd pool default pg autoscale mode = off
osd crush chooseleaf type = 0
osd op num shards = 1
osd op queue = wpq
bluestore block size = {size}
bluestore cache autotune = false
bluestore cache size = 134217728
bluestore cache trim interval = 1
[mon]
keyring = {root}/mon/keyring
[mgr]
public addr = {address}
[osd]
admin socket = {root}/osd.asok
public addr = {address}
cluster addr = {address}
[client]
log file =
"""


class Ceph:
    """A running cluster. ``source`` and ``key`` give access to one pool, with the least rights."""

    def __init__(self, root: Path, pid: int) -> None:
        self.root = root
        self.pid = pid
        self.config = root / "ceph.conf"
        self.source = CephSource(monitors=(ADDRESS,), pool=POOL, user=USER)
        self.key = ""
        # A command behind this prefix reaches the cluster; nsenter does not fork for it.
        self.inside = ("nsenter", "--net", "--target", str(pid), "--")
        self._with_daemons = ("nsenter", "--net", "--pid", "--mount", "--target", str(pid), "--")
        self._clients = itertools.count()

    def connect(self, pid: int) -> None:
        """Connect a process's network namespace, until that ends; a second call does nothing."""
        client = ("nsenter", "--net", "--target", pid, "--", "ip")
        if attempt(*client, "link", "show", "ceph").returncode == 0:
            return
        number = next(self._clients)
        address = _CLIENT_ADDRESSES[number % len(_CLIENT_ADDRESSES)]
        self._add_port(client, "ceph", f"port{number}")
        run(*client, "address", "add", f"{address}/{PREFIX_LENGTH}", "dev", "ceph")
        run(*client, "link", "set", "ceph", "address", mac_of(address), "up")

    def connect_lab(self) -> None:
        """Connect the running lab's node network, until that lab ends."""
        self._add_port(("ip",), _LAB_PORT, f"port{next(self._clients)}")
        run("ip", "link", "set", _LAB_PORT, "master", BRIDGE, "up")

    def throttled(self, *, mbit_per_s: int) -> contextlib.AbstractContextManager[None]:
        """Limit the rate at which the lab's nodes write, for the length of the block."""
        return throttled("ceph", mbit_per_s=mbit_per_s)

    def _add_port(self, ip: tuple[str | int, ...], outer: str, inner: str) -> None:
        run(*ip, "link", "add", outer, "type", "veth", "peer", "name", inner, "netns", self.pid)
        run(*self.inside, "ip", "link", "set", inner, "master", "switch", "up")

    def admin(self, program: str, *arguments: str | int) -> str:
        """Run `ceph`, `rbd` or `rados` as the administrator. Raises LabError."""
        return run(*self.inside, program, "--conf", str(self.config), *arguments)

    def query(self, *arguments: str) -> Any:
        """Return the decoded answer of a `ceph` command."""
        return json.loads(self.admin("ceph", *arguments, "--format", "json"))

    def qemu_name(self, image: str, pool: str = POOL) -> str:
        """Return the name by which `qemu-img` and `qemu-io` open an image behind ``inside``."""
        return f"rbd:{pool}/{image}:conf={self.config}"

    def create_pool(self, pool: str) -> None:
        """Create a pool for RBD images."""
        self.admin("ceph", "osd", "pool", "create", pool, 4)
        self.admin("rbd", "pool", "init", pool)

    def create_user(self, user: str, pool: str = POOL) -> str:
        """Create a user who may use the images of one pool, and return the key."""
        rights = ("mon", "profile rbd", "osd", f"profile rbd pool={pool}")
        return self.admin("ceph", "auth", "get-or-create-key", f"client.{user}", *rights).strip()

    def replace_key(self) -> None:
        """Give the user a new ``key``; the old one no longer opens connections."""
        self.admin("ceph", "auth", "rm", f"client.{USER}")
        self.key = self.create_user(USER)

    def images(self, pool: str = POOL) -> list[str]:
        """Return the names of a pool's images."""
        return sorted(self.admin("rbd", "ls", pool).splitlines())

    def empty(self, pool: str = POOL) -> None:
        """Delete all objects of a pool, even of images that a dead client still holds."""
        self.admin("rados", "purge", pool, "--yes-i-really-really-mean-it")

    @contextlib.contextmanager
    def directory_reads(self) -> Iterator[list[int]]:
        """Yield a list that, after the block, has the bytes of each read of a list of images."""
        log, sizes = self.root / "osd.0.log", list[int]()
        offset = log.stat().st_size
        self.admin("ceph", "tell", "osd.0", "config", "set", "debug_ms", 1)
        try:
            yield sizes
        finally:
            self.admin("ceph", "tell", "osd.0", "config", "set", "debug_ms", 0)
        reply = rb"osd_op_reply\(\d+ rbd_directory .*? out=(\d+)b"
        sizes += map(int, re.findall(reply, log.read_bytes()[offset:]))

    @contextlib.contextmanager
    def full(self) -> Iterator[None]:
        """Make the OSD, and so every pool, full for the length of the block."""

        def is_full() -> bool:
            return "full" in self.query("osd", "dump")["pools"][0]["flags_names"].split(",")

        try:
            self._set_full_ratio("0.00001")
            _wait_until(is_full, "is not full")
            yield
        finally:
            self._set_full_ratio("0.95")
            _wait_until(lambda: not is_full(), "is still full")

    def _set_full_ratio(self, ratio: str) -> None:
        # An OSD uses the highest of the three.
        for level in ("nearfull", "backfillfull", "full"):
            self.admin("ceph", "osd", f"set-{level}-ratio", ratio)

    def start(self, daemon: Daemon) -> None:
        """Start a daemon that does not run."""
        self._run_daemon(daemon, "--pid-file", str(self.root / f"{daemon}.pid"))

    def kill(self, daemon: Daemon) -> None:
        """Kill a daemon as a crash would."""
        self._signal(daemon, signal.SIGKILL)
        process = Path(f"/proc/{self.pid}/root/proc/{self._pid_of(daemon)}")
        _wait_until(lambda: not process.exists(), f"still has its {daemon}")

    @contextlib.contextmanager
    def killed(self, *daemons: Daemon) -> Iterator[None]:
        """Kill daemons; after the block, start them and wait until the pool answers."""
        for daemon in daemons:
            self.kill(daemon)
        try:
            yield
        finally:
            for daemon in sorted(daemons):  # the OSD needs the monitor to start
                self.start(daemon)
            self.images()

    @contextlib.contextmanager
    def frozen(self, *daemons: Daemon) -> Iterator[None]:
        """Stop daemons for the length of the block: they accept connections and never answer."""
        for daemon in daemons:
            self._signal(daemon, signal.SIGSTOP)
        try:
            yield
        finally:
            for daemon in daemons:
                self._signal(daemon, signal.SIGCONT)

    def _pid_of(self, daemon: Daemon) -> int:
        return int((self.root / f"{daemon}.pid").read_text())

    def _signal(self, daemon: Daemon, number: signal.Signals) -> None:
        run(*self._with_daemons, "kill", f"-{number.value}", self._pid_of(daemon))

    def _run_daemon(self, daemon: Daemon, *arguments: str) -> None:
        self.run_among_daemons(f"ceph-{daemon}", "-i", _IDS[daemon], *arguments)

    def run_among_daemons(self, program: str, *arguments: str) -> None:
        """Run a program of Ceph; a daemon that it leaves ends with the cluster."""
        command = (program, "--conf", str(self.config), *arguments)
        output = self.root / f"{program.removeprefix('ceph-')}.out"
        with output.open("w") as log:
            done = subprocess.run(
                [*self._with_daemons, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                timeout=_TIMEOUT_S,
                check=False,
            )
        if done.returncode != 0:
            raise LabError(f"`{' '.join(command)}` failed: {output.read_text()}")

    def bootstrap(self) -> None:
        """Create and start the daemons, the pool and its user; wait for the first usage figures."""
        root, fsid, osd = self.root, str(uuid.uuid4()), str(uuid.uuid4())
        monitor = f"[v2:{ADDRESS}:3300,v1:{ADDRESS}:6789]"
        self.config.write_text(
            _CONFIG.format(root=root, fsid=fsid, monitor=monitor, address=ADDRESS, size=OSD_BYTES)
        )
        rights = "".join(f'caps {daemon} = "allow *"\n' for daemon in _IDS)
        with (root / "keyring").open("w") as keyring:
            for name in ("mon.", "mgr.a", "osd.0", "client.admin"):
                key = run("ceph-authtool", "--gen-print-key").strip()
                keyring.write(f"[{name}]\nkey = {key}\n{rights}")
        for daemon in _IDS:
            (root / daemon).mkdir()
        run("monmaptool", "--create", "--fsid", fsid, "--addv", "a", monitor, f"{root}/map")
        self._run_daemon("mon", "--mkfs", "--monmap", f"{root}/map", "--keyring", f"{root}/keyring")
        self.start("mon")
        self.admin("ceph", "osd", "new", osd)
        self.start("mgr")
        self._run_daemon("osd", "--mkfs", "--osd-uuid", osd)
        self.start("osd")
        self.key = self.create_user(USER)
        self.create_pool(POOL)
        _wait_until(
            lambda: any(pool["stats"]["max_avail"] for pool in self.query("df")["pools"]),
            "reports no usage figures",
        )


@contextlib.contextmanager
def ceph_cluster() -> Iterator[Ceph]:
    """Run a cluster for the length of the block. Raises LabError."""
    require_root()
    root = Path(tempfile.mkdtemp(prefix="nc-ceph"))
    # In its own session: Ctrl-C must not end the shell that removes the directory.
    with subprocess.Popen(
        ["sh", "-c", _HOLD, "sh", _ENTER, root],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        start_new_session=True,
    ) as holder:
        assert holder.stdout is not None, "it is a pipe"
        if not holder.stdout.readline():
            raise LabError("cannot create the namespaces for Ceph")
        ceph = Ceph(root, _only_child(_only_child(holder.pid)))
        ceph.bootstrap()
        yield ceph


@functools.cache
def shared_ceph() -> Ceph:
    """Return this process's cluster, which the first call starts."""
    stack = contextlib.ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(ceph_cluster())


def _only_child(pid: int) -> int:
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())


def _wait_until(condition: Callable[[], bool], otherwise: str) -> None:
    deadline = time.monotonic() + _TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise LabError(f"after {_TIMEOUT_S:.0f} s, Ceph {otherwise}")
        time.sleep(_POLL_S)
