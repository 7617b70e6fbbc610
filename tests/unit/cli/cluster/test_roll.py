"""Tests `novacron cluster roll` with the real API and real commands; each test plays the leader."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec import Struct
from msgspec.structs import replace

from controlplane.cli.cluster.roll import supervisor, terminal
from controlplane.cli.cluster.roll.command import next_time
from controlplane.commands.node.maintenance import put_mark, put_run, return_node
from controlplane.features.maintenance.commands.runs import CancelRun, EndRun, fail_node
from controlplane.features.maintenance.commands.stages import BeginNode
from shared.derived.busy_guests import with_migration
from shared.parts.cluster.maintenance import CommandState, ShutdownState, UpdateStage
from shared.records.maintenance import MaintenanceRun, NodeOutcome
from tests.worlds.api.world import SYSTEM
from tests.worlds.cli.fake_api import Cli, FakeTerminal, problem, served
from tests.worlds.cli.fixtures import cell
from tests.worlds.cli.real_api import RealApi

__all__ = ["cell"]

# It notes its child's id, and ends when the file "go" exists.
WAITS = "(until [ -e go ]; do sleep .01; done) & echo $! >> starts; wait"
LIMIT_S = 60


class Step(Struct):
    change: object

    def decide(self, transaction):
        self.change(transaction)


class Api(RealApi):
    """While it ``is_down``, it answers nothing. ``loses``: so many reports get no answer."""

    is_down, loses = False, 0

    def answer(self, request):
        away = problem(503, "no_leader", "there is no leader", retryable=True)
        answer = away if self.is_down else super().answer(request)
        if self.loses and request.path.endswith("/report"):
            self.loses -= 1
            return away
        return answer


class Scripted(FakeTerminal):
    """In each sleep, ``script`` goes on if the condition that it has yielded is true."""

    def __init__(self, script, typed=()):
        super().__init__(typed=typed)
        self._script, self._is_due, self._end_s = script, lambda: True, time.monotonic() + LIMIT_S

    def sleep(self, seconds):
        assert time.monotonic() < self._end_s, self.stderr
        if self._is_due():
            self._is_due = next(self._script, lambda: False)
        else:
            time.sleep(0.01)


class Site(Cli):
    def __init__(self, api, files, home):
        super().__init__(api, files, home)
        self.world = api.world
        self.world.limit_requests()
        self.n1, self.n2 = self.world.join("n1"), self.world.join("n2", needs_reboot=True)
        self.environ |= {"NOVACRON_TOKEN": self.world.token, "PATH": os.defpath}

    def roll(self, *words, script=(), typed=()):
        return self.run("cluster", "roll", *words, terminal=Scripted(iter(script), typed))

    @property
    def record(self):
        return next(iter(self.world.state.all_of(MaintenanceRun))).record

    @property
    def mark(self):
        return self.world.state.nodes[self.n1].record.maintenance

    def commit(self, change):
        self.world.apply(Step(change))

    def enter(self, stage, **more):
        if self.mark is None:
            self.world.apply(BeginNode(run_id=self.record.id, node_id=self.n1, had={}))
        if stage is UpdateStage.UPDATING:
            more |= {"command": CommandState.NOT_STARTED, "is_evacuated": True}
        self.commit(lambda t: put_mark(t, self.n1, stage=stage, **more))

    def finish(self):
        self.commit(lambda t: return_node(t, self.n1, NodeOutcome.UPDATED, "", SYSTEM))
        self.world.apply(EndRun(run_id=self.record.id))

    def is_returning(self):
        return self.mark.stage is UpdateStage.RETURNING

    def updates(self):
        self.enter(UpdateStage.UPDATING)
        yield self.is_returning
        self.finish()


@pytest.fixture
def site(cell, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    directory, api = cell.root / "replicas" / "r1", Api()
    with served(api, directory / "controlplane.crt", directory / "controlplane.key"):
        yield Site(api, cell, tmp_path / "home")
    api.loop.close()


def starts():
    return Path("starts").read_text().split() if Path("starts").exists() else []


def state_of(pid):
    """Return a process's state as ps shows it; Z if it has ended."""
    with suppress(FileNotFoundError, ProcessLookupError):
        return Path("/proc", pid, "stat").read_text().rpartition(")")[2].split()[0]
    return "Z"


def wait_until(is_true):
    end_s = time.monotonic() + LIMIT_S
    while not is_true():
        assert time.monotonic() < end_s
        time.sleep(0.01)


def test_command_runs_once_although_answers_are_lost(site, capfd):
    site.api.loses = 2
    command = 'echo $$ >> starts; echo "$NOVACRON_NODE at $NOVACRON_NODE_ADDRESS"; cat; exit 255'

    assert site.roll("n1", "--yes", "--at-once", "2", "--run", command, script=site.updates()) == 0

    assert len(starts()) == 1
    assert capfd.readouterr().err == "n1| n1 at 10.0.0.1\n"
    assert site.stdout.startswith("roll-1 succeeded: 1 of 1 nodes updated")
    assert not site.record.is_attached
    assert not any(b"echo" in request.body for request in site.api.requests)
    assert not list(Path("home").rglob("*.json"))


def test_failed_command_is_repeated_only_on_request_and_from_its_directory(site, monkeypatch):
    command = "echo $$ >> starts; test -e go"
    assert site.roll("n1", "--yes", "--run", command, script=site.updates()) == 1
    assert "exit status 1\n  try: novacron cluster roll --resume roll-1" in site.stderr
    (saved,) = Path("home").rglob("*.json")
    assert saved.stat().st_mode & 0o777 == 0o600

    assert site.roll("--resume", "roll-1", "--yes", typed=("repeat",)) == 2
    assert "--repeat NODE" in site.stderr
    with monkeypatch.context() as patch:
        patch.setitem(site.environ, "XDG_STATE_HOME", str(Path.cwd() / "elsewhere"))
        assert site.roll("--resume", "roll-1", "--repeat", "n1", "--check", "true") == 2
    assert "needs --run again" in site.stderr
    assert "was started without --check" in site.stderr

    Path("go").touch()
    with monkeypatch.context() as patch:
        patch.chdir("home")
        assert site.roll("--resume", "roll-1", typed=("yes", "repeat"), script=site.updates()) == 0
    assert len(starts()) == 2


@pytest.mark.long
def test_accepted_update_is_not_repeated(site):
    assert site.roll("n1", "--yes", "--run", "echo 1 >> starts; false", script=site.updates()) == 1

    def script():
        yield site.is_returning
        site.finish()

    assert site.roll("--resume", "roll-1", "--accept", "n1", script=script()) == 0
    assert len(starts()) == 1


def test_command_is_suspended_without_a_lease_and_ended_with_the_run_lost(site, monkeypatch):
    monkeypatch.setattr(terminal, "RENEW_S", 0)

    def suspended():
        monkeypatch.setattr(terminal, "SUSPEND_AFTER_S", 0)
        yield lambda: True
        site.api.is_down = True
        yield lambda: state_of(starts()[0]) == "T"
        monkeypatch.setattr(terminal, "SUSPEND_AFTER_S", LIMIT_S)
        site.api.is_down = False

    def script():
        site.enter(UpdateStage.UPDATING)
        yield starts
        yield from suspended()
        yield lambda: state_of(starts()[0]) != "T"
        yield from suspended()
        site.commit(lambda t: put_run(t, site.record.id, terminal="another"))

    command = "echo $$ >> starts; exec sleep 99"
    assert site.roll("n1", "--yes", "--run", command, script=script()) == 4

    assert "no longer runs the commands" in site.stderr
    assert state_of(starts()[0]) == "Z"


@pytest.mark.long
def test_command_is_ended_when_its_node_has_moved_on(site):
    def script():
        site.enter(UpdateStage.UPDATING)
        yield starts
        site.enter(UpdateStage.RETURNING)
        yield lambda: state_of(starts()[0]) == "Z"
        site.finish()

    assert site.roll("n1", "--yes", "--run", WAITS, script=script()) == 0
    assert "n1: ended its command" in site.stderr


@pytest.mark.long
def test_cancelled_run_lets_the_command_finish(site):
    def script():
        site.enter(UpdateStage.UPDATING)
        yield starts
        site.world.apply(CancelRun(run_id=site.record.id, by=SYSTEM))
        yield lambda: True
        Path("go").touch()
        yield site.is_returning
        site.finish()

    assert site.roll("n1", "--yes", "--run", WAITS, script=script()) == 1
    assert site.stdout == "roll-1 cancelled: 1 of 1 nodes updated\n"


@pytest.mark.long
@pytest.mark.parametrize("is_impatient", [False, True])
def test_ctrl_c_leaves_only_after_the_command(site, is_impatient):
    def script():
        site.enter(UpdateStage.UPDATING)
        yield starts
        signal.raise_signal(signal.SIGINT)
        yield lambda: "Ctrl-C again" in site.stderr
        assert site.record.is_attached
        if is_impatient:
            signal.raise_signal(signal.SIGINT)
        Path("go").touch()

    assert site.roll("n1", "--yes", "--run", WAITS, script=script()) == 130

    assert site.mark.command is (CommandState.STARTED if is_impatient else CommandState.SUCCEEDED)
    assert not site.record.is_attached
    assert "--resume roll-1" in site.stderr
    wait_until(lambda: state_of(starts()[0]) == "Z")


@pytest.mark.long
def test_check_is_repeated_until_it_passes_and_a_hung_one_fails(site, monkeypatch):
    monkeypatch.setattr(terminal, "CHECK_PAUSE_S", 0)
    check = "echo $$ >> starts; [ -e hang ] && exec sleep 99; test -e go"

    def script():
        site.enter(UpdateStage.CHECKING)
        yield lambda: len(starts()) >= 2
        assert not site.mark.is_checked
        Path("go").touch()
        yield lambda: site.mark.is_checked
        Path("hang").touch()
        Path("starts").unlink()
        site.enter(UpdateStage.VERIFYING)
        yield starts
        monkeypatch.setattr(terminal, "boottime_s", lambda: supervisor.boottime_s() + 1201)

    assert site.roll("n1", "--yes", "--check", check, script=script()) == 1

    assert "--check has not succeeded in time (exit status 124)" in site.stderr
    assert state_of(starts()[0]) == "Z"


@pytest.mark.parametrize("is_suspended", [False, pytest.param(True, marks=pytest.mark.long)])
def test_command_ends_with_the_pipe_of_its_terminal(tmp_path, monkeypatch, is_suspended):
    monkeypatch.chdir(tmp_path)
    command = "(trap '' TERM; echo > ready; exec sleep 99) & echo $! > starts; wait"
    words = (sys.executable, "-I", "-S", supervisor.__file__, command, "")
    with subprocess.Popen(words, stdin=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(b"inf\n")
        wait_until(lambda: starts() and Path("ready").exists())
        if is_suspended:
            process.stdin.write(b"0\n")
            wait_until(lambda: state_of(starts()[0]) == "T")

    assert process.returncode == 128 + (signal.SIGKILL if is_suspended else signal.SIGTERM)
    wait_until(lambda: state_of(starts()[0]) == "Z")


def test_process_group_of_timeout_is_suspended_and_ended_too(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    command = "timeout 99 sh -c 'echo $$ > starts; exec sleep 99'; true"
    words = (sys.executable, "-I", "-S", supervisor.__file__, command, "")
    with subprocess.Popen(words, stdin=subprocess.PIPE, bufsize=0) as process:
        process.stdin.write(b"inf\n")
        wait_until(starts)
        for limit, state in ((b"0\n", "T"), (b"inf\n", "S")):
            process.stdin.write(limit)
            wait_until(lambda state=state: state_of(starts()[0]) == state)

    wait_until(lambda: state_of(starts()[0]) == "Z")


def test_command_outlives_the_reader_of_its_output():
    words = (sys.executable, "-I", "-S", supervisor.__file__, "seq 50000 && exit 7", "")
    reader, writer = os.pipe()
    os.close(reader)
    with subprocess.Popen(words, stdin=subprocess.PIPE, stderr=writer, bufsize=0) as process:
        os.close(writer)
        process.stdin.write(b"inf\n")
        assert process.wait(LIMIT_S) == 7


def test_terminal_outlives_the_reader_of_its_output(site):
    def broken(text):
        raise BrokenPipeError

    def script():
        screen.tell = broken
        yield from site.updates()

    screen = Scripted(script())
    assert site.run("cluster", "roll", "n1", "--yes", "--run", "true", terminal=screen) == 0


def test_result_has_the_notes_of_each_node(site):
    def script():
        site.enter(UpdateStage.EVACUATING)
        for percent, ms in ((40, 90), (0, 700)):
            figures = SimpleNamespace(throttle_percent=percent, downtime_ms=ms)
            site.commit(lambda t, f=figures: t.put(with_migration(site.record, site.n1, f, False)))
        site.finish()
        yield lambda: True

    assert site.roll("n1", "--yes", script=script()) == 0
    line = "n1: updated; guests were throttled by up to 40%, with up to 700 ms of downtime"
    assert line in site.stdout
    assert site.roll("--show", "roll-1") == 0
    assert line in site.stdout


def test_key_of_the_ups_can_shut_down_and_start_and_little_else(site):
    manual = (Path(__file__).parents[4] / "docs/cluster-shutdown.md").read_text()
    setup = manual[manual.index("novacron service-account create") :].partition(">")[0]
    for line in setup.replace("\\\n", "").splitlines():
        assert site.run(*line.split()[1:]) == 0, site.stderr
    site.environ["NOVACRON_TOKEN"] = site.stdout.strip()

    assert site.run("cluster", "shutdown", "--dry-run") == 0
    assert site.run("node", "cordon", "n1") != 0

    def script():
        cluster = site.world.state.cluster()
        down = replace(cluster.shutdown, state=ShutdownState.DOWN)
        site.commit(lambda t: t.put(replace(cluster, shutdown=down)))
        yield lambda: True

    assert site.run("cluster", "shutdown", "--yes", terminal=Scripted(script())) == 0
    assert site.run("cluster", "start", "--no-wait") == 0


def test_no_command_starts_under_a_lease_that_has_expired(tmp_path):
    words = (sys.executable, "-I", "-S", supervisor.__file__, "touch ran", "")

    assert subprocess.run(words, input=b"1\n", cwd=tmp_path, check=False).returncode == 1
    assert not (tmp_path / "ran").exists()


def test_run_needs_a_confirmation_and_faults_name_the_options(site):
    assert site.roll("--all") == 2
    assert "ORDER   NODE" in site.stderr
    assert "confirm with --yes" in site.stderr
    assert site.roll("--all", "--at-once", "0", "--healthy-within", "1s", "--yes") != 0
    assert "--at-once: " in site.stderr
    assert "--healthy-within: " in site.stderr
    assert site.roll("n1", "--all", "--run", " ", "--repeat", "n1") == 2
    assert site.stderr.count(";") == 2
    assert not site.world.state.count(MaintenanceRun)


def test_node_commands_show_an_update_and_uncordon_reports_its_failure(site):
    assert site.roll("n1", "--yes", "--no-wait") == 0
    site.enter(UpdateStage.CHECKING)
    assert site.run("node", "uncordon", "n1", terminal=Scripted(iter(()))) == 0
    assert site.stdout == "n1 uncordoned\n"
    site.enter(UpdateStage.UPDATING, cordon_reason="")
    site.commit(lambda t: t.put(replace(t.node(site.n1), cordoned=True, hands_off=True)))
    assert site.run("node", "ls") == 0
    assert "n1     updating " in site.stdout
    assert "n2     ready, needs reboot " in site.stdout
    assert site.roll("--all", "--yes") == 4
    assert "cluster: maintenance run roll-1 is still active" in site.stderr

    def script():
        yield site.is_returning
        site.commit(lambda t: fail_node(t, t.node(site.n1), site.record.id, "it lacks KVM"))

    assert site.run("node", "uncordon", "n1", terminal=Scripted(script())) == 1

    assert "n1 stays cordoned: it lacks KVM" in site.stderr
    assert site.roll("--show", "roll-1") == 0
    assert "n1: failed (it lacks KVM)" in site.stdout
    assert site.roll("--cancel", "roll-1") == 0
    assert site.roll("--list") == 0
    assert "roll-1   cancelled   0 of 1" in site.stdout


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("23:30", "2027-03-27T23:30:00+01:00"),
        ("23:00", "2027-03-28T23:00:00+02:00"),
        ("5:00", "2027-03-28T05:00:00+02:00"),
        ("2027-04-01 05:00", "2027-04-01T05:00:00+02:00"),
    ],
)
def test_until_is_the_next_local_time_also_when_summer_time_begins(monkeypatch, text, expected):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        try:
            assert next_time(text, datetime(2027, 3, 27, 22, 0, tzinfo=UTC)) == expected
        finally:
            patch.undo()
            time.tzset()
