"""Plays the leader for a real vault that transfers disks to and from a provider."""

from __future__ import annotations

import contextlib
import itertools
import random
import tempfile
from collections.abc import Iterator
from pathlib import Path

from msgspec.structs import replace

from shared.messages.source_calls import CopyDisks, GuestsSeen, ListVms, LockGuest, VmsFound
from shared.messages.source_vms import FoundVm, OldGuest
from shared.messages.vault import MakeTarget, Stage, TargetMade, UploadDisks, VaultJobState
from shared.parts.cloud_instance import Account
from shared.parts.import_sources import DiskToCopy, SourcePlace
from shared.records.clouds import Artifact
from tests.vault.disks import MIB, qemu
from tests.vault.saving import RECORD, TARGET, order, save
from tests.vault.source_host import ask
from tests.vault.vault_process import VaultProcess
from tests.worlds.agent.relay_world import Certificates

numbers = itertools.count(1)


class Leader:
    def __init__(self, vault: VaultProcess, directory: Path, account: Account) -> None:
        self.vault, self.directory, self.account = vault, directory, account
        self.place = SourcePlace(
            source="source-1", url="cloud://rented", host_key="", cloud=account
        )

    def disk(self, size_mib: int = 64) -> Path:
        """Return a raw disk with 6 MiB in 13 blocks of EBS, some beside zeros in one chunk."""
        path = self.directory / f"disk-{(number := next(numbers))}.raw"
        with path.open("wb") as file:
            for at, length in ((0, 5 * MIB), (17 * MIB // 2, MIB - 7), (size_mib * MIB - 7, 7)):
                file.seek(at)
                file.write(random.Random(number + at).randbytes(length))
        return path

    def found(self, wanted: str) -> FoundVm:
        (vm,) = ask(self.vault, ListVms(place=self.place, wanted=(wanted,)), VmsFound).vms
        return vm

    def order(self, kind: type, key: str, **more: object) -> OldGuest:
        request = kind(place=self.place, key=key, decided=(1, next(numbers)), **more)
        if kind is LockGuest:
            return ask(self.vault, request, VmsFound).vms[0].guest
        return ask(self.vault, request, GuestsSeen).guests[key]

    def copying(
        self, key: str, artifacts: tuple[Artifact, ...], at_rest: bool = False
    ) -> CopyDisks:
        number, names = next(numbers), ("root", "data")
        return CopyDisks(
            place=self.place,
            key=key,
            target=TARGET,
            vm=f"import-{number}",
            backup=f"copy-{number}",
            disks=tuple(
                DiskToCopy(name=name, ref=each.disk, size_bytes=each.size_gib << 30)
                for name, each in zip(names, artifacts, strict=False)
            ),
            record=RECORD,
            at_rest=at_rest,
            snapshots={each.disk: each.id for each in artifacts},
        )

    def uploading(self, artifacts: tuple[Artifact, ...], *disks: Path) -> UploadDisks:
        """Back up raw disks, and return the request for their upload."""
        number, images = next(numbers), [disk.with_suffix(".qcow2") for disk in disks]
        for disk, image in zip(disks, images, strict=True):
            qemu("qemu-img", "convert", "-f", "raw", "-O", "qcow2", disk, image)
        sizes = {
            each.disk: disk.stat().st_size for each, disk in zip(artifacts, disks, strict=True)
        }
        saving = replace(order(f"backup-{number}"), vm=f"vm-{number}", sizes_bytes=sizes)
        save(self.vault, saving, *images, marked=False)
        return UploadDisks(
            target=TARGET,
            vm=saving.vm,
            backup=saving.backup,
            work=f"upload-{number}",
            account=self.account,
            artifacts={each.disk: each.id for each in artifacts},
        )

    def ended(self, request: UploadDisks | CopyDisks) -> VaultJobState:
        return self.vault.until(request, Stage.DONE, Stage.FAILED)

    def places_with(self, secret: str) -> list[Path]:
        """Return the vault's files, and the command lines and environments, that have a text."""
        found = []
        processes = (Path("/proc").glob(f"[0-9]*/{name}") for name in ("cmdline", "environ"))
        for path in itertools.chain(self.vault.state_dir.rglob("*"), *processes):
            with contextlib.suppress(OSError):
                found += [path] if path.is_file() and secret.encode() in path.read_bytes() else []
        return found


@contextlib.contextmanager
def leader_of_vault(account: Account, host: str) -> Iterator[Leader]:
    with tempfile.TemporaryDirectory(prefix="ncv") as name:
        directory = Path(name)
        vault = VaultProcess(directory, Certificates(directory), 0)
        with vault.config.open("a") as config:
            config.write(f'[clouds]\nhosts = ["{host}"]\nallow_http = true\n')
        vault.start()
        try:
            vault.call(MakeTarget(target=TARGET, url=str(directory / "backups")), TargetMade)
            yield Leader(vault, directory, account)
        finally:
            vault.stop()
