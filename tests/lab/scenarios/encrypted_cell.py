"""Searches a lab's pools for what guests have written, and its machines for a tenant's key."""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import os
import threading
from collections.abc import Iterator

from controlplane.cli.core.client import path_of
from controlplane.crypto.encryption import read_key_file, tenant_secret
from controlplane.store.keys import key_of
from sdk.views.encryption import TenantKeyView
from shared.records.encryption.tenant_keys import TenantKey
from shared.runtime.codec import unpack
from tests.lab.cluster import Lab
from tests.lab.configs import CELL_DIR
from tests.lab.guests.obeying_guest import FIRST_MIB, ObeyingGuest
from tests.lab.layout import SHARED_POOL_DIR
from tests.lab.nodes import POOLS, LightNode
from tests.lab.observers.audit import virsh

KEY_PATH = path_of("tenants", "default", "key")
MARKER = b"what-only-the-guest-may-read"


def write_marker(guest: ObeyingGuest, at_mib: int, disk: str = "vda") -> None:
    """Write a block of markers, and random data that makes the disk's checksum new."""
    block = f"(for n in 1 2 3 4 5 6 7 8; do echo {MARKER.decode()}; done; head -c 64 /dev/urandom)"
    write = f"dd of=/dev/{disk} bs=1M seek={FIRST_MIB + at_mib} conv=notrunc,fsync"
    guest.run(f"{block} >/marker; {write} if=/marker")


def has_marker(descriptor: int) -> bool:
    at, end = 0, os.fstat(descriptor).st_size
    with contextlib.suppress(OSError):  # only holes are left
        while (at := os.lseek(descriptor, at, os.SEEK_DATA)) < end:
            if MARKER in os.pread(descriptor, 1 << 20, at):
                return True
            at += 1 << 20
    return False


class PoolWatch:
    """Keeps every file of the directory pools open, so that deleted ones are searched too."""

    def __init__(self, lab: Lab) -> None:
        self._pools = [SHARED_POOL_DIR, *(node.inside(POOLS["default"]) for node in lab.nodes)]
        self._files: dict[tuple[int, int], tuple[str, int]] = {}
        self._lock = threading.Lock()

    def in_clear(self) -> set[str]:
        """Return the files with the marker among all that have existed since the last call."""
        self._open_new()
        with self._lock:
            files, self._files = self._files.values(), {}
            found = {name for name, descriptor in files if has_marker(descriptor)}
            for _, descriptor in files:
                os.close(descriptor)
        return found

    @contextlib.contextmanager
    def running(self) -> Iterator[PoolWatch]:
        def watch() -> None:
            while not ended.wait(0.05):
                self._open_new()

        ended, thread = threading.Event(), threading.Thread(target=watch)
        thread.start()
        try:
            yield self
        finally:
            ended.set()
            thread.join()
            self.in_clear()

    def _open_new(self) -> None:
        for pool in self._pools:
            with self._lock, contextlib.suppress(OSError):
                for path in pool.iterdir():
                    stat = path.stat()
                    if path.is_file() and (stat.st_dev, stat.st_ino) not in self._files:
                        self._files[stat.st_dev, stat.st_ino] = (
                            path.name,
                            os.open(path, os.O_RDONLY),
                        )


def stored_key(lab: Lab) -> TenantKey:
    """Return the record of the default tenant's key, from etcd."""
    with contextlib.closing(lab.api()) as api:
        key = key_of(TenantKey, api.client.get_as(TenantKeyView, KEY_PATH).id)
    endpoint = lab.state().etcd[0].removeprefix("http://")
    with contextlib.closing(http.client.HTTPConnection(endpoint, timeout=10)) as etcd:
        etcd.request(
            "POST", "/v3/kv/range", json.dumps({"key": base64.b64encode(key.encode()).decode()})
        )
        (found,) = json.load(etcd.getresponse())["kvs"]
    return unpack(base64.b64decode(found["value"]), TenantKey)


def secret_of(key: TenantKey) -> str:
    return tenant_secret(read_key_file(CELL_DIR / "sealing.keys"), key)


def has_key(node: LightNode) -> bool:
    return "novacron-tenant-" in virsh(node, "secret-list")
