"""Starts engines, gives them their orders, and follows what they report.

An engine is a process of its own for each piece of work. It ends with this one. It may be killed at
any moment: borg then keeps what was committed before.
"""

from __future__ import annotations

import contextlib
import logging
import secrets
import shlex
import socket
import subprocess
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from concurrent.futures import TimeoutError as NoResultYet
from pathlib import Path
from typing import Any

from shared.errors import Overloaded, Unavailable
from shared.runtime.timeouts import TIMEOUT_FACTOR
from vault.engine import unfinished
from vault.engine.channel import Channel
from vault.engine.order_types import EngineSettings, Order
from vault.faults import EngineFault
from vault.locations import SSH

log = logging.getLogger(__name__)

# Debian's, for which its borg is built.
PYTHON = "/usr/bin/python3"
# The code is found behind Debian's own libraries, which borg needs in their versions.
_PROGRAM = "import sys; sys.path.append(sys.argv[1]); from vault.engine.run import main; main()"
_ROOT = Path(__file__).parents[1]
# Each takes some 35 MiB, and half a gibibyte more for a disk of 1 TiB.
ENGINES_MAX = 48
# A caller waits ten seconds for its answer.
ANSWER_LIMIT_S = 8.0 * TIMEOUT_FACTOR
# Between two tries to free what backups have left in a target that cannot be used.
FREE_PERIOD_S = 300.0
# Nobody is there to answer a question; a host that has gone is noticed within a minute.
SSH_LIMITS = (
    *("-oBatchMode=yes", "-oConnectTimeout=5"),
    *("-oServerAliveInterval=15", "-oServerAliveCountMax=4"),
)
KEY_NAME = "id_ed25519"
KEY_LIMIT_S = 10.0 * TIMEOUT_FACTOR
_making_key = threading.Lock()

Report = Callable[[Mapping[str, Any]], None]


class Engine:
    """One running engine. ``result`` ends with its result, or with an EngineFault."""

    def __init__(
        self, order: Order, settings: EngineSettings, descriptors: tuple[int, ...], report: Report
    ) -> None:
        self.repository = _repository(order)
        self.saves = order["do"] in ("save", "copy")
        # Freeing space can wait.
        self.is_preemptible = order["do"] == "free"
        self.order = order
        self.result: Future[Mapping[str, Any]] = Future()
        self._report = report
        here, there = socket.socketpair()
        with there:
            self._process = subprocess.Popen(
                (PYTHON, "-I", "-c", _PROGRAM, str(_ROOT), f"{order['do']} {order['url']}"),
                stdin=there.fileno(),
                cwd="/",
            )
        self._channel = Channel(here)
        with contextlib.suppress(OSError):  # an engine that cannot start says so by its end
            self._channel.send({**order, "settings": settings}, *descriptors)
        self._follower = threading.Thread(target=self._follow, daemon=True)

    def follow(self, ended: Callable[[], None]) -> None:
        """Begin to take in reports; ``ended`` is called after the process has gone."""
        self._ended = ended
        self._follower.start()

    def connect(self, disk: str) -> socket.socket:
        """Return this end of a new connection to the engine, for one disk. Raises OSError."""
        here, there = socket.socketpair()
        with there:
            self._channel.send({"disk": disk}, there.fileno())
        return here

    def send_record(self, record: bytes) -> None:
        with contextlib.suppress(OSError):  # an engine that has ended says so by its result
            self._channel.send({"record": record.decode()})

    def kill(self) -> None:
        self._process.kill()

    def wait(self) -> None:
        """Wait until the process has ended and its result is known."""
        self._follower.join()

    def _follow(self) -> None:
        with contextlib.suppress(EOFError):
            while True:
                self._take(self._channel.receive().fields)
        self._channel.close()
        status = self._process.wait()
        if not self.result.done():
            detail = f"the backup worker process exited (status {status})"
            self.result.set_exception(EngineFault("unavailable", detail))
        self._ended()

    def _take(self, fields: Mapping[str, Any]) -> None:
        event = fields["event"]
        if self.result.done():  # it failed while it freed the space of deleted backups
            log.warning("a backup worker failed after finishing its job: %s", fields.get("detail"))
        elif event == "result":
            self.result.set_result(fields)
        elif event == "fault":
            self.result.set_exception(EngineFault(fields["code"], fields["detail"]))
        else:
            self._report(fields)


class Engines:
    """All engines of one vault."""

    def __init__(self, home: Path, holder: str, ssh_dir: Path | None = None) -> None:
        """``home`` is where borg keeps its caches; ``holder`` names this vault in borg's locks.

        ``ssh_dir`` has the vault's own key for targets behind ssh; without it, ssh asks a person.
        """
        self._key = None if ssh_dir is None else ssh_dir / KEY_NAME
        self._settings: EngineSettings = {
            "home": str(home),
            "holder": holder,
            "run": secrets.token_hex(16),
            "ssh": "ssh" if ssh_dir is None else _ssh_command(ssh_dir),
            "key": "" if ssh_dir is None else f"{self._key}.pub",
        }
        for left in home.glob("ssh-*.log"):  # of engines that were killed
            left.unlink(missing_ok=True)
        self._home = home
        self._is_stopping = False
        # The targets in which it failed to free what backups have left, and when to try again.
        self._failed: set[str] = set()
        self._free_again_s: dict[str, float] = {}
        self._running: set[Engine] = set()
        # Gets a target's URL after an engine has ended that may have written there.
        self.on_change: Callable[[str], None] = lambda _: None
        self._lock = threading.Lock()

    def start(self, order: Order, report: Report, *descriptors: int) -> Engine:
        """Start an engine. Raises Overloaded, Unavailable.

        An engine that only frees space is preempted by any other job in its repository.
        """
        with self._lock:
            # A target has one upload at most, which takes no backup's place.
            if sum(other.order["do"] != "upload" for other in self._running) >= ENGINES_MAX:
                raise Overloaded(f"the vault is already running {ENGINES_MAX} jobs: retry later")
            repository = _repository(order)
            tidying = [
                each
                for each in self._running
                if each.repository == repository and (each.result.done() or each.is_preemptible)
            ]
        for each in tidying:
            each.kill()
            each.wait()
        try:
            if order["url"].startswith(SSH) and self._key is not None:
                make_missing_key(self._key)
            engine = Engine(order, self._settings, descriptors, report)
        except (OSError, subprocess.SubprocessError) as error:
            raise Unavailable(f"the vault cannot start a process: {error}") from error
        with self._lock:
            self._running.add(engine)
            is_stopping = self._is_stopping
        engine.follow(lambda: self._forget(engine))
        if is_stopping:  # ``stop`` has missed this engine, which would outlive the vault.
            engine.kill()
            engine.wait()
            raise Unavailable("the vault is stopping: retry")
        return engine

    def ask(self, order: Order, limit_s: float | None = ANSWER_LIMIT_S) -> Mapping[str, Any]:
        """Return the result of short work. Raises EngineFault, Overloaded, Unavailable.

        An engine that takes longer goes on, so that the same call finds the work done later.
        """
        engine = self.start(order, _ignore)
        try:
            return engine.result.result(limit_s)
        except NoResultYet:
            raise Unavailable("the vault is still processing this request: retry") from None

    def is_saving(self, url: str, vm: str) -> bool:
        """Return whether a backup of a VM is being made, which takes long."""
        with self._lock:
            return any(
                each.saves and each.repository == (url, vm) and not each.result.done()
                for each in self._running
            )

    def free_leftovers(self, passphrase_of: Callable[[str], str | None], now_s: float) -> None:
        """Free what unfinished backups have left, also those of an earlier process.

        ``passphrase_of`` returns that of a target by its URL, None for one that was forgotten. One
        that cannot be used now is tried again after a while.
        """
        with self._lock:
            in_use = {each.repository for each in self._running}
            busy = {each.repository[0] for each in self._running if each.is_preemptible}
            failed, self._failed = self._failed, set()
        self._free_again_s |= dict.fromkeys(failed, now_s + FREE_PERIOD_S)
        kinds = unfinished.UNFINISHED, unfinished.UNCOMPACTED
        for left, kind in ((it, k) for k in kinds for it in unfinished.marked(self._home, k)):
            passphrase = passphrase_of(left.url)
            if passphrase is None:
                unfinished.clear(self._home, left, kind)
            elif left in in_use or left.url in busy:
                continue
            elif now_s >= self._free_again_s.get(left.url, 0.0):
                busy.add(left.url)
                self._free(left, passphrase)

    def _free(self, left: unfinished.Unfinished, passphrase: str) -> None:
        try:
            engine = self.start(
                {"do": "free", "url": left.url, "passphrase": passphrase, "vm": left.vm}, _ignore
            )
        except (Overloaded, Unavailable) as error:
            log.info("cleanup after a backup in %s is postponed: %s", left.url, error)
            return

        def note_failure(result: Future[Mapping[str, Any]]) -> None:
            if (fault := result.exception()) is not None:
                log.info("cleanup after a backup is postponed: %s", fault)
                with self._lock:
                    self._failed.add(left.url)

        engine.result.add_done_callback(note_failure)

    def stop(self) -> None:
        """End all engines."""
        with self._lock:
            self._is_stopping = True
            running = tuple(self._running)
        for engine in running:
            engine.kill()
        for engine in running:
            engine.wait()

    def _forget(self, engine: Engine) -> None:
        """Forget an engine whose process has ended, and free what it has left."""
        with self._lock:
            self._running.discard(engine)
            is_stopping = self._is_stopping
        left = unfinished.Unfinished(*engine.repository)
        if engine.saves and not is_stopping and unfinished.is_marked(self._home, left):
            self._free(left, engine.order["passphrase"])
        if engine.order["do"] in ("save", "copy", "keep_file", "delete", "free"):
            self.on_change(engine.order["url"])


def _repository(order: Order) -> tuple[str, str]:
    """Return the target's URL and the VM whose backups are there; without one, it is empty."""
    if "bucket" in order:  # It preempts no other work, and none waits for its end.
        return order["url"], f".{order['do']}"
    return order["url"], str(order.get("vm", ""))


def _ssh_command(directory: Path) -> str:
    key, known = directory / KEY_NAME, directory / "known_hosts"
    options = ("-i", str(key), f"-oUserKnownHostsFile={known}")
    return shlex.join(("ssh", *SSH_LIMITS, "-oStrictHostKeyChecking=accept-new", *options))


def make_missing_key(path: Path) -> None:
    """Make the vault's ssh key, unless there is one. Raises OSError, SubprocessError."""
    with _making_key:
        if path.exists():
            return
        path.parent.mkdir(mode=0o700, exist_ok=True)
        argv = ("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "novacron-vault", "-f", path)
        subprocess.run(argv, check=True, stdin=subprocess.DEVNULL, timeout=KEY_LIMIT_S)


def _ignore(_: Mapping[str, Any]) -> None:
    pass
