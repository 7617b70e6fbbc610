"""A vault copies disks from a source behind a real sshd, through a real qemu-nbd, into borg."""

from __future__ import annotations

import json
import os
import random
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from shared.messages.source_calls import (
    CopyDisks,
    GuestsSeen,
    InspectGuests,
    ListVms,
    ReleaseGuest,
    VmsFound,
)
from shared.messages.source_vms import OldPower
from shared.messages.vault import (
    Accepted,
    AdoptTarget,
    BackupsDeleted,
    DeleteBackups,
    EndJob,
    MakeTarget,
    ReadRecord,
    RecordRead,
    Stage,
    TargetAdopted,
    TargetMade,
    VaultJobState,
    VerifyBackup,
)
from shared.parts.import_sources import DiskToCopy, SourcePlace
from shared.records.backups import BackupMode
from tests.source_tree import ROOT
from tests.vault.copying import copy, failure, is_copy_of
from tests.vault.disks import MIB, make_disk, qemu, write
from tests.vault.played_proxmox import PlayedProxmox
from tests.vault.saving import RECORD, TARGET
from tests.vault.source_host import SourceHost, ask, await_true, source_host
from tests.vault.vault_process import VaultProcess

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="an sshd needs root")

DISK_MIB = 32
# Passes on the first bytes of an importer, and the rest once a file is there.
_STALLED = """rm "$0"; python3 "$@" | {{
    dd bs=4k count={count} iflag=count_bytes,fullblock status=none
    touch {mark}.stalls; until [ -e {mark}.goes ]; do sleep 0.02; done; {rest}; }}"""


@pytest.fixture(scope="module")
def host(directory: Path) -> Iterator[SourceHost]:
    with source_host(directory, PlayedProxmox(directory).environment) as running:
        yield running


@pytest.fixture
def disk(tmp_path: Path) -> Path:
    """Has 8 MiB of data that neither compresses nor repeats."""
    (tmp_path / "noise").write_bytes(random.Random(1).randbytes(8 * MIB))
    path = make_disk(tmp_path / "web.qcow2", DISK_MIB)
    write(path, (0, 0, 8 * 1024), source=tmp_path / "noise")
    return path


@pytest.fixture
def node(directory: Path, host: SourceHost, disk: Path) -> PlayedProxmox:
    played = PlayedProxmox(directory)
    played.install(host.programs)
    played.add_vm(100, "web", {"scsi0": disk})
    return played


@pytest.fixture
def place(vault: VaultProcess, host: SourceHost, node: PlayedProxmox) -> SourcePlace:
    return host.admit(vault, "proxmox")


def order(place: SourcePlace, vm: str, number: int, *, at_rest: bool = False) -> CopyDisks:
    return CopyDisks(
        place=place,
        key="100",
        target=TARGET,
        vm=f"import-{vm}",
        backup=f"backup-{vm}-{number}",
        disks=(DiskToCopy(name="root", ref="scsi0", size_bytes=DISK_MIB * MIB),),
        record=RECORD,
        at_rest=at_rest,
    )


def stall(vault: VaultProcess, host: SourceHost, request: CopyDisks, rest: str = "cat") -> Path:
    """Begin a copy whose link stalls after three parts; it goes on when the result is made."""
    mark = host.home / request.backup
    host.add_program("python3", _STALLED.format(count=3 * MIB + 4096, mark=mark, rest=rest))
    vault.call(request, VaultJobState)
    await_true(mark.with_suffix(".stalls").exists)
    return mark.with_suffix(".goes")


def passphrase(vault: VaultProcess) -> str:
    (path,) = (vault.state_dir / "targets").glob(f"{TARGET}*")
    return json.loads(path.read_text())["passphrase"]


def test_second_copy_brings_only_what_differs(
    vault: VaultProcess, directory: Path, place: SourcePlace, node: PlayedProxmox, disk: Path
) -> None:
    node.change(100, running=True)
    lock = ("qemu-io", "-f", "qcow2", disk)  # has it open for writing, as a guest's QEMU
    with subprocess.Popen(lock, stdin=subprocess.PIPE, stdout=subprocess.PIPE):
        first = copy(vault, order(place, "web", 1))
    assert (first.mode, first.read_bytes, first.many_moments) == (BackupMode.FULL, 8 * MIB, True)
    assert 8 * MIB < first.kept_bytes < 9 * MIB

    node.change(100, running=False)
    write(disk, (7, 20 * 1024, 4), (0, 1024, 1024))
    before, last = disk.read_bytes(), order(place, "web", 2, at_rest=True)
    second = copy(vault, last)
    assert (second.mode, second.read_bytes) == (BackupMode.INCREMENTAL, MIB)
    assert not second.many_moments
    assert disk.read_bytes() == before

    vault.stop()
    vault.start()
    assert copy(vault, last) == second
    deletion = DeleteBackups(target=TARGET, vm=last.vm, backups=(first.id,))
    assert ask(vault, deletion, BackupsDeleted).deleted == (first.id,)
    assert is_copy_of(vault, directory, last, disk)


@pytest.mark.long
def test_copy_that_broke_off_goes_on_where_it_was(
    vault: VaultProcess, directory: Path, place: SourcePlace, host: SourceHost, disk: Path
) -> None:
    broken, whole = order(place, "cut", 1), order(place, "cut", 2)
    stall(vault, host, broken, rest="true").touch()
    assert failure(vault, broken).startswith("source_unreachable: the connection to proxmox://")

    assert copy(vault, whole).read_bytes == 5 * MIB
    assert is_copy_of(vault, directory, whole, disk)
    await_true(lambda: not host.sessions())


def test_last_copy_fails_if_the_guest_was_started_meanwhile(
    vault: VaultProcess, directory: Path, place: SourcePlace, host: SourceHost, node: PlayedProxmox
) -> None:
    request = order(place, "started", 1, at_rest=True)
    goes = stall(vault, host, request)
    node.run("qm", "start", "100")
    node.change(100, running=False)
    goes.touch()
    assert "web was started or written to" in failure(vault, request)

    assert (directory / "backups" / request.vm).exists()
    for vm in (request.vm, "import-never"):
        ask(vault, DeleteBackups(target=TARGET, vm=vm, backups=()), BackupsDeleted)
    await_true(lambda: not (directory / "backups" / request.vm).exists())


@pytest.mark.long
def test_files_are_listed_and_copied(
    vault: VaultProcess, directory: Path, host: SourceHost, disk: Path
) -> None:
    root = disk.parent / "exports $(x) 'ü'"
    root.mkdir()
    qemu("qemu-img", "convert", "-O", "vmdk", disk, root / "wéb,1.vmdk")
    place = host.admit(vault, "files", root)
    (vm,) = ask(vault, ListVms(place=place), VmsFound).vms
    assert (vm.key, vm.guest.power, vm.obstacles) == ("wéb,1.vmdk", OldPower.UNKNOWN, ())

    disks = (DiskToCopy(name="root", ref=vm.disks[0].ref, size_bytes=1024 * MIB),)
    request = replace(order(place, "file", 1, at_rest=True), key=vm.key, disks=disks)
    assert copy(vault, request).size_gib == 1
    assert is_copy_of(vault, directory, request, disk)

    second = make_disk(root / "data.qcow2", 1)
    disks = (DiskToCopy(name="first", ref="disk0", size_bytes=1024 * MIB),)
    disks += (DiskToCopy(name="root", ref="disk1", size_bytes=1024 * MIB),)
    both = replace(order(place, "both", 1, at_rest=True), key=f"{vm.key}//data.qcow2", disks=disks)
    assert copy(vault, both).size_gib == 2
    assert is_copy_of(vault, directory, both, second)
    second.unlink()

    (root / vm.key).unlink()  # an empty directory may be a file system that is not mounted
    look = InspectGuests(place=place, keys=(vm.key,))
    assert ask(vault, look, GuestsSeen).guests[vm.key].power is OldPower.UNKNOWN
    (root / "other").touch()
    assert ask(vault, look, GuestsSeen).guests == {}


@pytest.mark.long
@pytest.mark.parametrize("fault", ["runs", "added", "grown", "held", "unreadable"])
def test_last_copy_fails_with_its_cause(
    vault: VaultProcess, place: SourcePlace, node: PlayedProxmox, disk: Path, fault: str
) -> None:
    request = order(place, fault, 1, at_rest=True)
    if fault == "runs":
        node.change(100, running=True)
        assert "is not confirmed off" in failure(vault, request)
    elif fault == "added":
        node.add_vm(100, "web", {"scsi0": disk, "scsi1": make_disk(disk.with_stem("new"), 1)})
        assert "has the disks scsi0, scsi1 now" in failure(vault, request)
    elif fault == "grown":
        qemu("qemu-img", "resize", disk, "+1M")
        assert "has grown" in failure(vault, request)
    elif fault == "held":
        with subprocess.Popen(
            ("qemu-io", disk), stdin=subprocess.PIPE, stdout=subprocess.PIPE
        ) as io:
            assert io.stdout is not None
            io.stdout.read(1)  # its prompt
            assert "lock" in failure(vault, request)
    else:
        packed = disk.with_stem("packed")
        write(disk, (7, 0, 8 * 1024))
        qemu("qemu-img", "convert", "-c", "-O", "qcow2", disk, packed)
        with packed.open("r+b") as file:
            file.seek(5 * 65536 + 4096)  # past what a listing unpacks
            file.write(b"\xff" * 512)
        node.add_vm(100, "web", {"scsi0": packed})
        assert "disk scsi0 cannot be read at" in failure(vault, request)
        node.change(100, running=True)
        assert copy(vault, order(place, fault, 2)).many_moments


@pytest.mark.long
def test_part_with_a_wrong_checksum_is_refused(
    vault: VaultProcess, place: SourcePlace, host: SourceHost
) -> None:
    request = order(place, "lie", 1)
    stall(vault, host, request, rest="tr a b").touch()
    assert "has the wrong checksum" in failure(vault, request)


@pytest.mark.long
def test_release_ends_a_last_copy_whose_link_is_silent(
    vault: VaultProcess, place: SourcePlace, host: SourceHost, disk: Path
) -> None:
    request = order(place, "silent", 1, at_rest=True)
    goes = stall(vault, host, request)
    assert host.sessions("qemu-nbd")

    ask(vault, ReleaseGuest(place=place, key="100", decided=(1, 1), start=True), GuestsSeen)
    write(disk, (1, 0, 4))
    goes.touch()
    assert failure(vault, request).startswith("source_unreachable")


@pytest.mark.long
@pytest.mark.parametrize("ending", ["work", "vault", "importer"])
def test_ended_copy_leaves_no_process_at_the_source(
    vault: VaultProcess, place: SourcePlace, host: SourceHost, ending: str
) -> None:
    request = order(place, f"end-{ending}", 1, at_rest=True)
    goes = stall(vault, host, request)
    (reader,) = host.sessions("qemu-nbd")
    if ending == "work":
        vault.call(EndJob(work=request.backup), Accepted)
    elif ending == "vault":
        vault.stop(signal.SIGKILL)
        vault.start()
    else:
        reader.parent().kill()
    await_true(lambda: not reader.is_running() or reader.status() == "zombie")
    goes.touch()
    assert not copy(vault, order(place, f"end-{ending}", 2, at_rest=True)).many_moments


@pytest.mark.long
def test_damaged_part_is_fetched_again(
    vault: VaultProcess, directory: Path, place: SourcePlace, disk: Path
) -> None:
    first, second = order(place, "damaged", 1), order(place, "damaged", 2)
    copy(vault, first)
    files = (each for each in (directory / "backups" / first.vm / "data").rglob("*"))
    with max(files, key=lambda each: each.stat().st_size).open("r+b") as file:
        file.seek(2 * MIB + MIB // 2)
        file.write(b"damage")
    check = VerifyBackup(target=TARGET, vm=first.vm, backup=first.backup, work="verify-1")
    assert vault.until(check, Stage.DONE, Stage.FAILED).stage is Stage.FAILED

    assert copy(vault, second).read_bytes == MIB
    assert vault.until(replace(check, work="verify-2"), Stage.DONE, Stage.FAILED).problem is None
    assert is_copy_of(vault, directory, second, disk)


@pytest.mark.long
def test_copies_are_backups_to_adoption_and_recovery(
    vault: VaultProcess, directory: Path, place: SourcePlace, node: PlayedProxmox, host: SourceHost
) -> None:
    node.change(100, running=True)
    whole, broken = order(place, "kept", 1), order(place, "kept", 2)
    backup = copy(vault, whole)
    write(Path(node.run("pvesm", "path", "local:100/vm-100-disk-0.qcow2")), (3, 0, 8 * 1024))
    stall(vault, host, broken, rest="true").touch()
    failure(vault, broken)

    url, secret = directory / "backups", directory / "passphrase"
    secret.write_text(passphrase(vault))
    adopt = AdoptTarget(target=TARGET, url=str(url), passphrase=secret.read_text())
    series = {each.vm: each for each in ask(vault, adopt, TargetAdopted).series}
    assert (series[whole.vm].vm_name, series[whole.vm].backups) == ("web-1", (backup,))
    read = ReadRecord(target=TARGET, vm=whole.vm, backup=whole.backup)
    assert ask(vault, read, RecordRead).record == RECORD

    words = (sys.executable, "-m", "vault", "extract", url, whole.vm, "--passphrase-file", secret)
    words += ("--output", directory / "kept.raw")
    refused = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert "was copied while the guest was running" in refused.stderr
    subprocess.run((*words, "--allow-many-moments"), cwd=ROOT, check=True)
    assert (directory / "kept.raw").stat().st_size == DISK_MIB * MIB


@pytest.mark.long
def test_copy_goes_on_in_a_target_behind_ssh(
    vault: VaultProcess, directory: Path, place: SourcePlace, host: SourceHost
) -> None:
    ask(vault, MakeTarget(target="target-far", url=host.url("ssh", directory / "far")), TargetMade)
    broken, whole = (replace(order(place, "far", each), target="target-far") for each in (1, 2))
    stall(vault, host, broken, rest="true").touch()
    failure(vault, broken)

    assert copy(vault, whole).read_bytes == 5 * MIB
    check = VerifyBackup(target="target-far", vm=whole.vm, backup=whole.backup, work="verify-far")
    assert vault.until(check, Stage.DONE, Stage.FAILED).problem is None
