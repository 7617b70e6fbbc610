"""`novacron-vault ls` and `extract`: backups without any cell, from a target and its passphrase."""

from __future__ import annotations

import base64
import json
import subprocess
import sys
import tempfile
import zlib
from pathlib import Path

import pytest
from msgspec.structs import replace

from shared.messages.vault import Accepted, KeepFile, MakeTarget, Stage, TargetMade, VaultJobState
from tests.source_tree import ROOT
from tests.stored_releases import releases_since, unpack_stored
from tests.vault.disks import are_equal, fetched, make_disk, opened, qemu, used_bytes, write
from tests.vault.saving import DISK_MIB, RECORD, TARGET, order, save
from tests.vault.vault_process import VaultProcess, running_vault
from tests.worlds.agent.relay_world import Certificates
from vault.engine import unfinished
from vault.source_files import KnownVm, SourceFiles
from vault.target_files import TargetFiles


@pytest.fixture(scope="module")
def disk(vault: VaultProcess, directory: Path) -> Path:
    """Return a disk that has a backup; its target's passphrase is in the file ``words``."""
    made = make_disk(directory / "vda.qcow2", DISK_MIB)
    write(made, (1, 500, 3000), (2, 40 * 1024, 2048))
    url = str(directory / "backups")
    passphrase = vault.call(MakeTarget(target=TARGET, url=url), TargetMade).passphrase
    (directory / "words").write_text(f"{passphrase}\n")
    save(vault, order("backup-1", "vda"), made)
    vault.call(KeepFile(target=TARGET, kind="cell", name="records", data=b"all"), Accepted)
    return made


def command(
    directory: Path, name: str, *words: str, target: str = "backups", under: tuple[str, ...] = ()
) -> subprocess.CompletedProcess[bytes]:
    secret = ("--passphrase-file", str(directory / "words"))
    program = (sys.executable, "-m", "vault", name, str(directory / target), *secret, *words)
    return subprocess.run((*under, *program), cwd=ROOT, capture_output=True, check=False)


def test_ls_shows_what_a_target_has(directory: Path, disk: Path) -> None:
    lines = command(directory, "ls").stdout.decode().splitlines()
    assert lines[1].split()[:3] == ["vm-1", "web-1", "backup-1"]
    assert lines[2] == "file cell/records"


def test_extract_flushes_its_files(directory: Path, disk: Path, tmp_path: Path) -> None:
    trace = ("strace", "-fy", "--seccomp-bpf", "-e", "trace=fsync")
    done = command(directory, "extract", "web-1", "--output", str(tmp_path), under=trace)
    files = list(tmp_path.iterdir())
    assert len(files) > 1, done.stderr
    assert [file for file in files if f"<{file}>)".encode() not in done.stderr] == []


def test_extract_writes_equal_and_thin_files(directory: Path, disk: Path) -> None:
    place = directory / "out"
    place.mkdir()
    done = command(directory, "extract", "web-1", "--output", str(place))
    assert done.returncode == 0, done.stderr
    raw = place / "web-1-vda.raw"
    assert are_equal(raw, disk)
    assert used_bytes(raw) <= 8 * 1024 * 1024
    assert (place / "web-1.json").read_bytes() == RECORD

    again = command(directory, "extract", "web-1", "--output", str(place))
    assert again.returncode == 1
    assert b"File exists" in again.stderr


def test_extract_streams_a_sound_qcow2(directory: Path, disk: Path) -> None:
    words = ("--disk", "vda", "--format", "qcow2", "--output", "-")
    done = command(directory, "extract", "vm-1", *words)
    path = directory / "streamed.qcow2"
    path.write_bytes(done.stdout)
    qemu("qemu-img", "check", path)
    assert are_equal(path, disk)
    assert len(done.stdout) <= 8 * 1024 * 1024


def test_extract_brings_kept_files(directory: Path, disk: Path) -> None:
    done = command(directory, "extract", "cell/records", "--output", "-")
    assert done.stdout == b"all"
    unknown = command(directory, "extract", "web-2")
    assert unknown.returncode == 1
    assert b"no backup of a VM 'web-2'" in unknown.stderr


@pytest.mark.parametrize("release", releases_since("0.5.0"))
def test_a_target_of_an_earlier_release_is_read_whole(tmp_path: Path, release: str) -> None:
    unpack_stored(release, tmp_path)
    (tmp_path / "target.passphrase").rename(tmp_path / "words")

    listed = command(tmp_path, "ls", target="target").stdout.decode()
    assert "backup-1" in listed
    assert "backup-2" in listed

    disk = make_disk(tmp_path / "vda.qcow2", DISK_MIB)
    write(disk, (1, 0, 64), (2, 64, 64))
    words = ("web-1", "--output", str(tmp_path))
    done = command(tmp_path, "extract", *words, target="target")
    assert done.returncode == 0, done.stderr
    assert are_equal(tmp_path / "web-1-vda.raw", disk)
    assert (tmp_path / "web-1.json").read_bytes() == RECORD


@pytest.mark.parametrize("release", releases_since("0.6.0"))
def test_a_vault_continues_a_restore_from_the_state_of_an_earlier_release(release: str) -> None:
    with tempfile.TemporaryDirectory(prefix="ncv") as name:
        place = unpack_stored(release, Path(name))
        state = place / "vault"
        known = KnownVm(key="100", decided=(1, 42), stamp="a stamp")
        assert SourceFiles(state / "sources").find("source-1", "100") == known
        (mark,) = unfinished.marked(state / "borg")
        assert mark == unfinished.Unfinished(url="/srv/backups", vm="vm-2")
        unfinished.clear(state / "borg", mark)
        assert unfinished.marked(state / "borg") == []
        targets = TargetFiles(state / "targets")
        (target,) = targets.all()
        passphrase = (place / "target.passphrase").read_text().strip()
        assert (target.target, target.passphrase, target.is_used) == (TARGET, passphrase, True)
        targets.put(replace(target, url=str(place / "target")))
        holder = (state / "holder").read_text()
        token = json.loads((state / "works" / "restore-1.json").read_text())["tokens"]["vda"]

        with running_vault(place, Certificates(place)) as vault:
            restored = fetched(vault, place, "vda", token)

        disk = make_disk(place / "expected.qcow2", DISK_MIB)
        write(disk, (1, 0, 64), (2, 64, 64))
        assert are_equal(restored, disk)
        assert (state / "holder").read_text() == holder


def test_a_backup_waits_for_the_tpm_state_and_extract_writes_it(
    vault: VaultProcess, directory: Path, disk: Path, tmp_path: Path
) -> None:
    request = replace(order("backup-9", "vda", vm="vm-9"), record_follows=True)
    token = vault.until(request, Stage.WAITING).tokens["vda"]
    with opened(disk, "vda", marked=False) as connection:
        vault.relay(connection, token).join()
    assert vault.call(request, VaultJobState).awaits_record

    state, variables = bytes(range(256)) * 700, b"boot entries"
    packed = base64.b64encode(zlib.compress(variables)).decode()
    record = {"vm": {"uefi_variables": packed}, "tpm_state": base64.b64encode(state).decode()}
    final = replace(request, record=json.dumps(record).encode(), record_follows=False)
    vault.until(final, Stage.DONE)

    done = command(directory, "extract", "vm-9", "--output", str(tmp_path))
    assert done.returncode == 0, done.stderr
    assert (tmp_path / "web-1-tpm2-00.permall").read_bytes() == state
    assert (tmp_path / "web-1_VARS.fd").read_bytes() == variables
    files = (path for path in directory.rglob("*") if path.is_file())
    assert not [path for path in files if base64.b64encode(state)[:64] in path.read_bytes()]
