"""Runs librbd for the agent, in a process of Debian's Python, which has the bindings.

It imports nothing of NovaCron. Each request on standard input is a line of JSON followed by
``length`` bytes, and calls a method of ``Pool`` in a thread. Replies have the same form, and come
in any order. The process ends with its input, however long Ceph blocks its threads.
"""

from __future__ import annotations

import contextlib
import errno
import json
import os
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import rados
import rbd

_THREADS = 16
_KEYS_PER_PAGE = 500
# librbd's own entries expire after an hour, and a node can be frozen for longer.
_BLOCKLIST_S = 365 * 24 * 3600.0
_DELETED = "novacron-deleted-"
_DRAFT = ".new"
# A rename takes milliseconds.
_RENAME_LIMIT_S = 3.0
# An image's option that makes librbd take its lock for reads too, as a key of its header object.
_LOCK_ON_READ = "metadata_conf_rbd_clone_copy_on_read"
_OBJECT_MAP_HEADER_BYTES = 18
_IPV4_ENDPOINT = re.compile(rb'"addr": ?"(\d+\.\d+\.\d+\.\d+):')
_LOCK_FEATURES = (
    rbd.RBD_FEATURE_EXCLUSIVE_LOCK | rbd.RBD_FEATURE_OBJECT_MAP | rbd.RBD_FEATURE_FAST_DIFF
)


class Pool:
    def __init__(self) -> None:
        self._written: dict[str, rbd.Image] = {}
        self._purger = ThreadPoolExecutor(1)

    def connect(self, user: str, options: dict[str, str]) -> None:
        self._cluster = rados.Rados(rados_id=user, conf=options)
        self._cluster.connect()

    def open_pool(self, name: str) -> None:
        self._io = self._cluster.open_ioctx(name)
        # A full pool then refuses writes instead of blocking them, and accepts deletions.
        (getattr(self._io, "set_pool_full_try", None) or self._io.set_osdmap_full_try)()
        self.names(_DELETED)  # the connection counts only once an OSD answers
        self._purger.submit(self._purge)

    def usage(self) -> dict[str, int]:
        """Return the pool's line of ``ceph df detail``; empty until a manager has reported it."""
        pools = json.loads(self._command("df", detail="detail", format="json"))["pools"]
        return next((pool["stats"] for pool in pools if pool["name"] == self._io.name), {})

    def addresses(self, daemon: str) -> list[str]:
        """Return the IPv4 addresses of every ``mon`` or ``osd``, also of those that are down."""
        # The map of OSDs also has the addresses of blocklisted clients, but under other keys.
        found = _IPV4_ENDPOINT.findall(self._command(f"{daemon} dump", format="json"))
        return sorted({address.decode() for address in found} - {"0.0.0.0"})

    def keys(self, name: str, prefix: str) -> list[str]:
        """Return an object's keys that begin with a prefix; the OSD reads no others."""
        keys: list[str] = []
        while True:
            with rados.ReadOpCtx() as operation:
                after = keys[-1] if keys else ""
                page, _ = self._io.get_omap_vals(operation, after, prefix, _KEYS_PER_PAGE)
                try:
                    self._io.operate_read_op(operation, name)
                except rados.ObjectNotFound:
                    return []
                if not (found := [key for key, _ in page]):
                    return keys
                keys += found

    def add_key(self, name: str, key: str, value: str = "") -> None:
        with rados.WriteOpCtx() as operation:
            self._io.set_omap(operation, (key,), (value.encode(),))
            self._io.operate_write_op(operation, name)

    def read_object(self, name: str) -> bytes:
        return bytes(self._io.read(name))

    def create_object(self, name: str, data: bytes) -> None:
        with rados.WriteOpCtx() as operation:
            operation.new(rados.LIBRADOS_CREATE_EXCLUSIVE)
            operation.write_full(data)
            self._io.operate_write_op(operation, name)

    def try_write(self) -> None:
        name = f"novacron.write-test.{os.urandom(8).hex()}"
        self.add_key(name, "test")  # as RBD does; an erasure-coded pool has no keys
        self._io.remove_object(name)

    def try_blocklist(self) -> None:
        """Raise PermissionError unless this user may evict clients; the address is invalid."""
        try:
            self._command("osd blocklist", blocklistop="add", addr="none/1")
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise

    def lock_on_read(self, name: str, enabled: bool) -> None:
        """Set this for the image's next clients. librbd's own call would take the lock."""
        with self._read_only(name) as image:
            self.add_key(f"rbd_header.{image.id()}", _LOCK_ON_READ, json.dumps(enabled))

    def evict(self, name: str) -> list[str]:
        """Return an image's live clients; if it has none, blocklist the holder of its lock."""
        with self._read_only(name) as image:
            locks, clients = image.list_lockers(), _clients(image)
            if clients or not locks:
                return clients
        for _, _, address in locks["lockers"]:
            # librbd then breaks the lock, and Ceph keeps the first entry's expiry. With
            # rbd_blocklist_expire_seconds instead, Ceph 16 cannot break any lock.
            self._command("osd blocklist", blocklistop="add", addr=address, expire=_BLOCKLIST_S)
        self._cluster.wait_for_latest_osdmap()
        return []

    def names(self, prefix: str) -> list[str]:
        # librbd can only list all images.
        names = (key.removeprefix("name_") for key in self.keys("rbd_directory", f"name_{prefix}"))
        return [name for name in names if not name.startswith(_DELETED)]

    def status(self, name: str) -> tuple[int, list[str]]:
        """Return an image's size, and the addresses of the clients that have it open."""
        with self._read_only(name) as image:
            return image.size(), _clients(image)

    def sizes(self, name: str) -> tuple[int, int]:
        """Return an image's size, and the size of its allocated objects."""
        with self._read_only(name) as image:
            size_bytes, object_bytes = image.size(), image.stat()["obj_size"]
            if not image.features() & rbd.RBD_FEATURE_OBJECT_MAP:
                return size_bytes, size_bytes  # counting could take minutes
            object_map = f"rbd_object_map.{image.id()}"
        # librbd's own count takes 0.15 s for each TiB, even of an empty image.
        map_bytes = -(-size_bytes // (4 * object_bytes))
        try:
            states = self._io.read(object_map, map_bytes, _OBJECT_MAP_HEADER_BYTES)
        except rados.ObjectNotFound:
            return size_bytes, size_bytes
        return size_bytes, min(size_bytes, _existing_objects(states) * object_bytes)

    def extents(self, name: str) -> list[tuple[int, int]]:
        with self._read_only(name) as image:
            return _extents(image)

    def read(self, name: str, offset: int, size_bytes: int) -> bytes:
        with self._read_only(name) as image:
            return bytes(image.read(offset, size_bytes)) if offset < image.size() else b""

    def create(self, name: str, size_bytes: int, head: bytes) -> None:
        """Create a disk's image, which gets its name once it has its first bytes."""
        if name in self.names(name):
            raise OSError(errno.EEXIST, "it exists")
        draft = name + _DRAFT
        self.remove(draft)
        self.create_empty(draft, size_bytes, _LOCK_FEATURES)
        self.write_head(draft, head)
        self.lock_on_read(draft, True)
        self.rename(draft, name)

    def create_empty(self, name: str, size_bytes: int, features: int = 0) -> None:
        """Without ``features`` it has no lock, so none of its readers can blocklist another."""
        self._free_name(name)
        with contextlib.suppress(rados.ObjectExists):
            # librbd deletes images through this object, and cannot create it in a full pool.
            self.create_object("rbd_trash", b"")
        features |= rbd.RBD_FEATURE_LAYERING
        rbd.RBD().create(self._io, name, size_bytes, old_format=False, features=features)

    def write_head(self, name: str, head: bytes) -> None:
        with rbd.Image(self._io, name) as image:
            image.write(head, 0)

    def write(self, name: str, offset: int, data: bytes) -> None:
        """Write to an image, which stays open until ``close``."""
        if name not in self._written:
            self._written[name] = rbd.Image(self._io, name)
        self._written[name].write(data, offset)

    def close(self, name: str) -> None:
        if (image := self._written.pop(name, None)) is not None:
            image.close()

    def grow(self, name: str, size_bytes: int) -> None:
        with rbd.Image(self._io, name) as image:
            image.resize(size_bytes, allow_shrink=False)

    def rename(self, name: str, new_name: str) -> None:
        self._free_name(new_name)
        rbd.RBD().rename(self._io, name, new_name)

    def _free_name(self, name: str) -> None:
        """Remove the id object that an interrupted rename has left under an unlisted name."""
        with contextlib.suppress(rados.ObjectNotFound):
            image_id = self._io.read(f"rbd_id.{name}")
            time.sleep(_RENAME_LIMIT_S)  # another node may be renaming its upload right now
            if name not in self.names(name) and image_id == self._io.read(f"rbd_id.{name}"):
                self._io.remove_object(f"rbd_id.{name}")

    def remove(self, name: str) -> None:
        for found in {name, name + _DRAFT}.intersection(self.names(name)):
            with contextlib.suppress(rbd.ImageNotFound):
                self._remove(found)
            if found in self.names(found):  # librbd reports other failures as "not found" too
                raise OSError(errno.EIO, "Ceph has not deleted it")

    def _remove(self, name: str) -> None:
        """Free an image's name at once, and its space in the background: that may take minutes."""
        self.close(name)
        with self._read_only(name) as image:
            if _clients(image):
                raise OSError(errno.EBUSY, "a client has it open")
            if list(image.list_snaps()):
                raise OSError(errno.ENOTEMPTY, "it has RBD snapshots (rbd snap purge)")
        try:
            self.rename(name, _DELETED + os.urandom(8).hex())
        except (rbd.NoSpace, rbd.DiskQuotaExceeded):
            rbd.RBD().remove(self._io, name)
        else:
            self._purger.submit(self._purge)

    def _purge(self) -> None:
        """Delete the renamed images, also those whose deletion was interrupted on any node."""
        for name in rbd.RBD().list(self._io):
            if name.startswith(_DELETED):
                with contextlib.suppress(rbd.Error):
                    rbd.RBD().remove(self._io, name)

    def _command(self, prefix: str, **arguments: object) -> bytes:
        command = json.dumps({"prefix": prefix, **arguments})
        code, output, message = self._cluster.mon_command(command, b"")
        if code:
            raise OSError(-code, message)
        return bytes(output)

    def _read_only(self, name: str) -> rbd.Image:
        """Open an image without a watch or a lock, so that its guest does not notice."""
        return rbd.Image(self._io, name, read_only=True)


def _clients(image: rbd.Image) -> list[str]:
    return [watcher["addr"] for watcher in image.watchers_list()]


def _existing_objects(states: bytes) -> int:
    """Count them in an object map, which has two bits for each object: 0 if it does not exist."""
    bits = int.from_bytes(states, "big")
    return ((bits | bits >> 1) & int.from_bytes(b"\x55" * len(states), "big")).bit_count()


def _extents(image: rbd.Image) -> list[tuple[int, int]]:
    """Return offset and length of each allocated part of an image, in ascending order."""
    found: list[tuple[int, int]] = []

    def add(offset: int, length: int, exists: bool) -> None:
        if exists:
            found.append((offset, length))

    image.diff_iterate(0, image.size(), None, add)
    joined: list[tuple[int, int]] = []
    for offset, length in sorted(found):
        begin = joined.pop()[0] if joined and sum(joined[-1]) == offset else offset
        joined.append((begin, offset + length - begin))
    return joined


def main() -> None:
    pool, threads, output_lock = Pool(), ThreadPoolExecutor(_THREADS), threading.Lock()
    # librados prints to standard output, for example a name that it cannot resolve.
    output = os.fdopen(os.dup(sys.stdout.fileno()), "wb")
    os.dup2(sys.stderr.fileno(), sys.stdout.fileno())

    def answer(request: dict[str, Any], data: bytes) -> None:
        reply, content = {"id": request["id"]}, b""
        try:
            result = getattr(pool, request["call"])(*request["args"], *([data] if data else []))
            if isinstance(result, bytes):
                reply["length"], content = len(result), result
            else:
                reply["result"] = result
        except Exception as error:
            reply |= {"errno": abs(getattr(error, "errno", None) or errno.EIO), "error": str(error)}
        with output_lock:
            output.writelines((json.dumps(reply).encode(), b"\n", content))
            output.flush()

    try:
        for line in sys.stdin.buffer:
            request = json.loads(line)
            if len(data := sys.stdin.buffer.read(request["length"])) == request["length"]:
                threads.submit(answer, request, data)
    finally:
        os._exit(0)


if __name__ == "__main__":
    main()
