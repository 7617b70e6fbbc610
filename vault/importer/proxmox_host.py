"""Asks and directs the VMs of one Proxmox node through pvesh, qm and its storage library.

Each of those programs takes a second to load, so a listing runs four of them for all VMs together.
"""

import contextlib
import json
import re
import tempfile
import time
from pathlib import Path
from typing import Any, Dict, List, Sequence, Tuple

from vault.importer import programs
from vault.importer.formats import proxmox_conf
from vault.importer.formats.described import Described, Unfit
from vault.importer.formats.source_file import exists
from vault.importer.frames import SourceRequestFailed
from vault.importer.host import OFF, PAUSED, RUNNING, UNKNOWN, Host, VmState

DEFINITIONS = Path("/etc/pve/qemu-server")
# With it `qm start` and the start at boot refuse, and no program of Proxmox removes it by itself.
LOCK = "migrate"
# `qm shutdown` keeps all other commands from the VM for so long. The guest goes on after that.
SHUTDOWN_WAIT_S = 60
SHUTDOWN_BEGIN_LIMIT_S = 30.0
# More than a node keeps.
TASKS_MAX = 10000
# Tasks after which the guest may have run, or its disks are others.
_STARTS = ("qmstart", "qmrollback", "qmrestore")
_REFUSED = re.compile(r"VM is locked|already running")
_UUID = re.compile(r"^smbios1:.*\buuid=([0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12})", re.M)
_VOLUME = re.compile(
    r"^(?:ide|sata|scsi|virtio|efidisk|tpmstate)[0-9]+: *"
    r"(?:\S*?(?:file|volume)=)?([\w.-]+:[^,\s]+)",
    re.M,
)
# Prints each volume with its path. The device of a thick LVM or a mapped RBD volume goes away with
# its guest, and is brought back; that writes nothing to it. The plugin for Ceph needs the
# environment that pvesm sets up.
_PATHS = r"""
$| = 1;
PVE::RPCEnvironment->setup_default_cli_env();
my $storages = PVE::Storage::config();
for my $volume (@ARGV) {
    eval {
        my ($path) = PVE::Storage::path($storages, $volume);
        PVE::Storage::activate_volumes($storages, [$volume]) if $path =~ m{^/dev/} && ! -e $path;
        print "$volume\t$path\n";
    };
    warn $@ if $@;
}
"""

Entry = Dict[str, Any]


class ProxmoxHost(Host):
    def __init__(self, definitions: Path = DEFINITIONS) -> None:
        self._directory = definitions
        self._definitions: Dict[str, str] = {}
        self._paths: Dict[str, str] = {}

    def states(self, wanted: Sequence[str]) -> Dict[str, VmState]:
        queries = {
            "cluster": "/cluster/resources --type vm",
            "node": "/nodes/localhost/qemu --full 1",
        }
        lists = {}
        for name, found in programs.for_each(queries, lambda each: _get(queries[each])).items():
            if isinstance(found, Exception):
                raise found
            lists[name] = {str(each["vmid"]): each for each in found}
        tasks = _tasks()  # after the power: a start in between must show in the stamp
        states = {key: _state_elsewhere(key, each) for key, each in lists["cluster"].items()}
        for key, each in lists["node"].items():
            states[key] = _state(key, each, lists["cluster"].get(key, {}), tasks.get(key, []))
        return {
            key: state
            for key, state in sorted(states.items(), key=lambda pair: int(pair[0]))
            if not wanted or key in wanted or state.name in wanted
        }

    def prepare(self, keys: Sequence[str]) -> None:
        found = programs.for_each(keys, self._read_definition)
        self._definitions = {key: text for key, text in found.items() if isinstance(text, str)}
        present = (text.partition("\n[")[0] for text in self._definitions.values())
        volumes = [volume for text in present for volume in _VOLUME.findall(text)]
        try:
            self._paths = _find_paths(volumes) if volumes else {}
        except programs.ProgramFailed as failure:  # the other volumes are asked for one by one
            self._paths = _parse_paths(failure.output)

    def describe(self, key: str) -> Described:
        text = self._definitions.get(key) or self._read_definition(key)
        return proxmox_conf.describe(key, text, self._path_of)

    def is_replaced(self, key: str, uuid: str) -> bool:
        """Proxmox gives the id of a destroyed VM to the next new one."""
        try:
            text = self._read_definition(key).lower() if uuid else ""
        except SourceRequestFailed:
            return False
        present = _UUID.search(text.partition("\n[")[0])
        # Placeholders such as all zeros identify nothing.
        is_known = present is not None and len(set(present.group(1).replace("-", ""))) > 2
        # A snapshot with the UUID shows that the VM is the same, and only its UUID was changed.
        return is_known and uuid.replace("-", "").lower() not in text.replace("-", "")

    def shut_down(self, key: str) -> None:
        """Return once Proxmox has the task: a `qm` that is late would stop a later guest."""
        if _has_active_task(_tasks().get(key, []), "qmshutdown"):
            return
        argv = ("qm", "shutdown", key, "--timeout", str(SHUTDOWN_WAIT_S))
        deadline_s = time.monotonic() + SHUTDOWN_BEGIN_LIMIT_S
        with programs.changing(), tempfile.TemporaryFile() as stderr:
            process = programs.start_detached(argv, stdout=stderr, stderr=stderr)
            with contextlib.ExitStack() as unless_started:
                unless_started.callback(process.kill)
                while process.poll() is None and time.monotonic() < deadline_s:
                    if _has_active_task(_tasks().get(key, []), "qmshutdown"):
                        unless_started.pop_all()
                        return
                    time.sleep(0.1)
            if process.wait() != 0:
                stderr.seek(0)
                reason = programs.stderr_tail(stderr.read()) or "it did not start"
                raise SourceRequestFailed(f"`qm shutdown {key}` failed: {reason}")

    def lock(self, key: str, state: VmState) -> None:
        programs.change("qm", "set", key, "--lock", LOCK)

    def unlock(self, key: str, state: VmState, autostart: bool) -> None:
        if state.has_lock:
            programs.change("qm", "unlock", key)

    def start(self, key: str) -> None:
        programs.change("qm", "start", key)

    def _read_definition(self, key: str) -> str:
        try:
            return (self._directory / f"{key}.conf").read_text("utf-8", "replace")
        except OSError:  # qm knows where it is, or why it is not
            return programs.run("qm", "config", key, "--current", "1")

    def _path_of(self, volume: str) -> str:
        if volume.startswith("/"):
            return volume
        try:
            path = self._paths.get(volume)
            # The cleanup after a shutdown may have deactivated a device again.
            if not path or (path.startswith("/dev/") and not exists(path)):
                path = _find_paths([volume]).get(volume)
            return path or programs.run("pvesm", "path", volume).strip()
        except SourceRequestFailed as error:
            raise Unfit("missing", f"{error}; check its storage (`pvesm status`)") from error


def _get(query: str) -> List[Entry]:
    output = programs.run("pvesh", "get", *query.split(), "--output-format", "json")
    try:
        found = json.loads(output.strip().rpartition("\n")[2])  # warnings may come first
    except ValueError:
        found = None
    if not isinstance(found, list):
        raise SourceRequestFailed(f"`pvesh get {query}` did not return a list: {output[:200]!r}")
    return found


def _tasks() -> Dict[str, List[Entry]]:
    """Return the node's tasks, also those that have not ended, by VM."""
    tasks: Dict[str, List[Entry]] = {}
    for task in _get(f"/nodes/localhost/tasks --source all --limit {TASKS_MAX}"):
        tasks.setdefault(str(task.get("id")), []).append(task)
    return tasks


def _has_active_task(tasks: List[Entry], *kinds: str) -> bool:
    return any(task["type"] in kinds and not task.get("endtime") for task in tasks)


def _last_start(tasks: List[Entry]) -> str:
    """Return the id of the last task that may have started the guest, or nothing."""
    starts = [
        (int(task["starttime"]), int(task.get("pstart", 0)), str(task["upid"]))
        for task in tasks
        if task["type"] in _STARTS
        and task.get("endtime")
        and not _REFUSED.search(task.get("status", ""))
    ]
    return max(starts)[2] if starts else ""


def _state(key: str, here: Entry, in_cluster: Entry, tasks: List[Entry]) -> VmState:
    lock = here.get("lock", "")
    is_ours = lock == LOCK and not _has_active_task(tasks, "qmigrate")
    obstacles: List[Tuple[str, str]] = []
    if here.get("status") == "stopped" and not _has_active_task(tasks, *_STARTS, "qmreboot"):
        power = PAUSED if lock == "suspended" else OFF
    else:
        power = PAUSED if here.get("qmpstatus") in ("paused", "suspended") else RUNNING
    if lock == "suspended":
        obstacles.append(("suspended", f"it is hibernated: resume it (`qm start {key}`)"))
    elif lock and not is_ours:
        remedy = f"wait for the task to finish, or run `qm unlock {key}` if nothing is in progress"
        obstacles.append(("locked", f"Proxmox has locked it ({lock}): {remedy}"))
    if in_cluster.get("hastate", "ignored") != "ignored":
        remedy = f"run `ha-manager remove vm:{key}` there"
        obstacles.append(("managed_by_ha", f"Proxmox's HA would start it again: {remedy}"))
    return VmState(
        name=str(here.get("name") or key),
        power=power,
        stamp=_last_start(tasks),
        locked=is_ours,
        is_stopped=power == OFF,
        has_lock=is_ours,
        obstacles=tuple(obstacles),
    )


def _state_elsewhere(key: str, entry: Entry) -> VmState:
    """Return the state of a guest that is no VM of this node."""
    node = entry.get("node")
    obstacle = (
        "other_node",
        f"it is on the Proxmox node {node}, which must be added as a separate source",
    )
    if entry.get("type", "qemu") != "qemu":
        remedy = f"move its services and data into a VM before you reinstall {node}"
        obstacle = ("container", f"it is a container, and only VMs can be imported: {remedy}")
    return VmState(str(entry.get("name") or key), UNKNOWN, obstacles=(obstacle,))


def _find_paths(volumes: Sequence[str]) -> Dict[str, str]:
    modules = ("-MPVE::RPCEnvironment", "-MPVE::Storage")
    return _parse_paths(programs.run("perl", *modules, "-e", _PATHS, "--", *volumes))


def _parse_paths(output: str) -> Dict[str, str]:
    lines = (line.partition("\t") for line in output.split("\n")[:-1])
    return {volume: path for volume, _, path in lines if path}
