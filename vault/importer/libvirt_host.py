"""Asks and directs the domains of a libvirt host through virsh.

libvirt has no lock against a start. An import turns autostart off and puts a note into the title.
"""

import gzip
import hashlib
import os
import re
from pathlib import Path
from typing import Dict, Iterator, List, Sequence, Tuple
from xml.etree import ElementTree

from vault.importer import programs
from vault.importer.formats import libvirt_xml
from vault.importer.formats.described import Described, Unfit
from vault.importer.frames import SourceRequestFailed
from vault.importer.host import OFF, PAUSED, RUNNING, UNKNOWN, Host, VmState, unreadable

SYSTEM = "qemu:///system"
NOTE = "[moved to NovaCron: do not start]"
# The answer to a lock may get lost; the repeated request then finds here what the first one took.
NOTE_WITH_AUTOSTART = "[moved to NovaCron: do not start; it had autostart]"
_START = re.compile(rb"^[0-9-]+ [0-9:.+]+: starting up")
# virtlogd and logrotate number or date the older files of a log.
_OLDER_LOG = r"\.log[.-][0-9]+(\.gz)?"

_TRANSIENT = "it is transient, and a shutdown would delete it: `virsh define` its XML first"
_SAVED = "its memory is saved in a file: start it, so that it can be shut down"
_MIGRATED = "it has migrated to another host: import it from there"
_RESTARTS = "libvirt starts it again after a shutdown: set on_poweroff to destroy (`virsh edit`)"


class LibvirtHost(Host):
    def __init__(self) -> None:
        self._uri = os.environ.get("LIBVIRT_DEFAULT_URI") or SYSTEM
        self._definitions: Dict[str, str] = {}

    def states(self, wanted: Sequence[str]) -> Dict[str, VmState]:
        keys = programs.run(*self._virsh("list", "--all", "--uuid")).split()
        if wanted and set(wanted) <= set(keys):
            keys = [key for key in keys if key in wanted]
        found = {
            key: unreadable(key, state) if isinstance(state, Exception) else state
            for key, state in programs.for_each(keys, self._read_state).items()
        }
        return {key: each for key, each in found.items() if _is_wanted(key, each, wanted)}

    def describe(self, key: str) -> Described:
        return libvirt_xml.describe(self._definitions[key], self._path_of)

    def shut_down(self, key: str) -> None:
        programs.change(*self._virsh("shutdown", key))

    def lock(self, key: str, state: VmState) -> None:
        note = NOTE_WITH_AUTOSTART if state.autostart else NOTE
        self._set_title(key, f"{note} {self._own_title(key)}".strip())
        programs.change(*self._virsh("autostart", key, "--disable"))

    def unlock(self, key: str, state: VmState, autostart: bool) -> None:
        if autostart:
            programs.change(*self._virsh("autostart", key))
        if state.has_lock:
            self._set_title(key, self._own_title(key))

    def start(self, key: str) -> None:
        programs.change(*self._virsh("start", key))

    def _virsh(self, *arguments: str) -> Tuple[str, ...]:
        return ("virsh", "-c", self._uri, *arguments)

    def _read_state(self, key: str) -> VmState:
        text = self._definitions[key] = programs.run(*self._virsh("dumpxml", key, "--inactive"))
        domain = ElementTree.fromstring(text)
        name, title = domain.findtext("name") or key, domain.findtext("title") or ""
        lines = programs.run(*self._virsh("dominfo", key)).splitlines()
        facts = {line.partition(":")[0]: line.partition(":")[2].strip() for line in lines}
        state = programs.run(*self._virsh("domstate", key, "--reason")).strip()
        power, obstacles = _power_of(state, facts["Managed save"] == "yes")
        if facts["Persistent"] != "yes":
            obstacles.append(("transient", _TRANSIENT))
        if "restart" in (domain.findtext("on_poweroff") or ""):
            obstacles.append(("restarts_itself", _RESTARTS))
        is_stopped, stamp = power == OFF, ""
        try:  # after the power: a start in between must show in the stamp
            stamp = last_start(self._log_directory(), name)
        except (OSError, EOFError) as error:
            power = UNKNOWN if is_stopped else power
            cause = f"its log, which shows whether it was started, cannot be read ({error})"
            obstacles.append(("log_unreadable", f"{cause}: use the user root in the source's URL"))
        has_note = title.startswith((NOTE, NOTE_WITH_AUTOSTART))
        autostarts = facts["Autostart"] == "enable"
        return VmState(
            name=name,
            power=power,
            stamp=stamp,
            locked=has_note and not autostarts,
            autostart=autostarts or title.startswith(NOTE_WITH_AUTOSTART),
            is_stopped=is_stopped,
            has_lock=has_note,
            obstacles=tuple(obstacles),
        )

    def _log_directory(self) -> Path:
        if "/session" not in self._uri.partition("?")[0]:
            return Path("/var/log/libvirt/qemu")
        return Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "libvirt/qemu/log")

    def _own_title(self, key: str) -> str:
        title = ElementTree.fromstring(self._definitions[key]).findtext("title") or ""
        return title.replace(NOTE, "").replace(NOTE_WITH_AUTOSTART, "").strip()

    def _set_title(self, key: str, title: str) -> None:
        programs.change(*self._virsh("desc", key, "--config", "--title", "--new-desc", title))

    def _path_of(self, place: str) -> str:
        if place.startswith("/"):
            return place
        pool, _, volume = place.partition("/")
        try:
            return programs.run(*self._virsh("vol-path", "--pool", pool, "--vol", volume)).strip()
        except SourceRequestFailed as error:
            raise Unfit("missing", f"{error}; is its pool started?") from error


def last_start(directory: Path, name: str) -> str:
    """Return a sum of the last start in a domain's logs, or nothing. Raises OSError, EOFError."""
    for path in _logs(directory, name):
        with gzip.open(str(path)) if path.suffix == ".gz" else path.open("rb") as log:
            starts = [line for line in log if _START.match(line)]
        if starts:
            return hashlib.sha256(starts[-1]).hexdigest()[:32]
    return ""


def _logs(directory: Path, name: str) -> Iterator[Path]:
    """Yield the logs of a domain, newest first."""
    paths = list(directory.iterdir())
    yield from (path for path in paths if path.name == f"{name}.log")
    older = [path for path in paths if re.fullmatch(re.escape(name) + _OLDER_LOG, path.name)]
    yield from sorted(older, key=lambda path: path.stat().st_mtime, reverse=True)


def _power_of(state: str, has_managed_save: bool) -> Tuple[str, List[Tuple[str, str]]]:
    """Return the power and the obstacles for what `virsh domstate --reason` has printed."""
    if state == "shut off (migrated)":
        return UNKNOWN, [("other_node", _MIGRATED)]
    if state.startswith("shut off"):
        is_saved = has_managed_save or state == "shut off (saved)"
        return (PAUSED, [("suspended", _SAVED)]) if is_saved else (OFF, [])
    is_paused = state.startswith(("paused", "pmsuspended")) and "starting up" not in state
    return PAUSED if is_paused and "shutting down" not in state else RUNNING, []


def _is_wanted(key: str, state: VmState, wanted: Sequence[str]) -> bool:
    return not wanted or key in wanted or state.name in wanted
