"""Finds the VMs in a directory. Nobody can be asked whether their guests run."""

import hashlib
import os
from pathlib import Path
from typing import Dict, Sequence

from vault.importer.formats import bare_disks, files
from vault.importer.formats.described import Described
from vault.importer.formats.source_file import decode_path, encode_path
from vault.importer.host import RUNNING, UNKNOWN, Host, VmState, unreadable


class FilesHost(Host):
    has_guests = False

    def __init__(self, root: str) -> None:
        self._root = root
        self._found: Dict[str, Described] = {}

    def states(self, wanted: Sequence[str]) -> Dict[str, VmState]:
        self._found = {each.vm["key"]: each for each in files.find(self._root, tuple(wanted))}
        return {key: _state(each) for key, each in self._found.items()}

    def describe(self, key: str) -> Described:
        return self._found[key]

    def is_gone(self, key: str) -> bool:
        """An empty or missing directory proves nothing: a file system may not be mounted there."""
        path = Path(self._root, key.partition(bare_disks.KEY_SEPARATOR)[0])
        for step in (path, *path.parents):
            try:
                names = set(map(decode_path, os.listdir(encode_path(str(step.parent)))))
            except FileNotFoundError:
                continue
            except OSError:
                return False
            # The key of one of several VMs in a file begins with that file's name.
            return bool(names) and names.isdisjoint((step.name, step.name.rpartition("#")[0]))
        return False


def _state(described: Described) -> VmState:
    name = described.vm["name"]
    paths = sorted({path for image in described.images.values() for path in image.paths})
    try:
        facts = [
            (found.st_size, found.st_mtime_ns) for found in map(os.stat, map(encode_path, paths))
        ]
    except OSError as error:
        return unreadable(name, error)
    stamp = hashlib.sha256(ascii((paths, facts)).encode()).hexdigest()[:32]
    return VmState(name, RUNNING if described.in_use else UNKNOWN, stamp)
