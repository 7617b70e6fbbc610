"""A lab whose node can run helpers, and requests for the files of its backups."""

from __future__ import annotations

import contextlib
import hashlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import msgspec

from agent.libvirt.domains.internal import HELPER_PREFIX
from controlplane.cli.core.client import path_of
from controlplane.cli.core.errors import ApiProblem
from controlplane.cli.core.wait import has_ended
from controlplane.features.backup_files.commands import BROWSE
from controlplane.features.backup_files.errors import HelperStarting
from sdk.views.operation import OperationView
from shared.text.units import GIB, MIB
from tests.lab.cluster import Lab, LabPlan
from tests.lab.link import wait_until
from tests.lab.scenarios.backup_cell import BackupCell, succeeded

TOP = "/root/1"
LARGE = f"{TOP}/large"
DIRECTORIES = ("a", "b", "c")
SMALL_FILES = 100
# Emulated helpers that boot on a busy machine.
HELPER_LIMIT_S = 300.0


class FilesCell(BackupCell):
    def add_disk_image(self, name: str, large_mib: int) -> str:
        """Make an image with ext4 on a partition, and return the SHA-256 of its file ``LARGE``.

        That is incompressible. Each of ``DIRECTORIES`` has ``SMALL_FILES`` files.
        """
        digest, size_mib = hashlib.sha256(), large_mib + large_mib // 8 + 32
        with tempfile.TemporaryDirectory(dir="/var/tmp") as scratch:
            root, disk = Path(scratch, "root"), Path(scratch, "disk")
            for directory in DIRECTORIES:
                (root / directory).mkdir(parents=True)
                for number in range(SMALL_FILES):
                    (root / directory / str(number)).write_text(f"{directory} {number}")
            with (root / "large").open("wb") as file:
                for piece in map(os.urandom, [MIB] * large_mib):
                    digest.update(piece)
                    file.write(piece)
            disk.touch()
            os.truncate(disk, (size_mib + 2) * MIB)
            table = f"label: gpt\nstart=1MiB, size={size_mib}MiB\n"
            subprocess.run(("sfdisk", "--quiet", disk), input=table, text=True, check=True)
            options = ("-q", "-t", "ext4", "-b", "4096", "-E", f"offset={MIB}", "-d", str(root))
            subprocess.run(("mke2fs", *options, disk, f"{size_mib}M"), check=True)
            self.api.add_image(name, disk)
        return digest.hexdigest()

    def create_stopped(self, name: str, image: str, size_bytes: int = GIB) -> None:
        disk = {"name": "root", "size_gib": size_bytes // GIB, "source": {"image": image}}
        self.send("vms", name=name, spec={"vcpus": 1, "memory_mib": 128, "disks": [disk]})
        self.send("vms", name, "actions", "stop")

    def send(self, *path: str, **body: object) -> OperationView:
        """Return a request's operation once it has succeeded. Raises LabError."""
        asked = self.api.client.post(path_of(*path), body).decode(OperationView)
        return succeeded(self.api.wait(asked))

    def names(self, backup: str, path: str) -> list[str]:
        """List a directory; wait for the helper if necessary. Raises CliError."""
        pages: list[dict[str, Any]] = []

        def is_listed() -> bool:
            query = (("path", path), ("limit", SMALL_FILES))
            try:
                answer = self.api.client.get(path_of("backups", backup, "files"), query)
            except ApiProblem as error:
                if error.problem.code != HelperStarting.code:
                    raise
                return False
            pages.append(msgspec.json.decode(answer.body))
            return True

        wait_until(is_listed, "a helper", limit_s=HELPER_LIMIT_S)
        return [item["name"] for item in pages[0]["items"]]

    def download(
        self, backup: str, path: str = LARGE
    ) -> contextlib.AbstractContextManager[Iterator[bytes]]:
        """Download from a helper that is running already."""
        route = path_of("backups", backup, "files", "content")
        return self.api.client.download(f"{route}?{urlencode({'path': path})}")

    def browsing(self) -> list[OperationView]:
        """Return the unfinished operations of helpers."""
        items = self.api.client.collect(path_of("operations"), (("kind", BROWSE),)).items
        found = (msgspec.json.decode(item, type=OperationView) for item in items)
        return [operation for operation in found if not has_ended(operation)]

    def end_helpers(self) -> None:
        for operation in self.browsing():
            self.api.client.post(path_of("operations", operation.id, "actions", "cancel"))
            self.api.wait(operation)

    def helper_pids(self) -> list[int]:
        """Return the QEMU processes of helpers."""
        found = []
        for key in self.lab.nodes[0].processes():
            with contextlib.suppress(OSError):
                if f"guest={HELPER_PREFIX}files-" in Path(f"/proc/{key.pid}/cmdline").read_text():
                    found.append(key.pid)
        return found


@contextlib.contextmanager
def files_cell() -> Iterator[FilesCell]:
    with Lab(LabPlan(nodes=1, vault=True, containers=True)) as lab:
        cell = FilesCell(lab)
        with contextlib.closing(cell.api):
            yield cell
