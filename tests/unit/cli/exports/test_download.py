"""Tests `vm export` and `backup export` against a fake API."""

from __future__ import annotations

import errno
import json
import os
import subprocess
import sys

import msgspec
import pytest

from controlplane.cli.core.errors import Exit
from shared.disk_stream.frames import MEDIA_TYPE
from shared.text.units import GIB
from tests.source_tree import ROOT
from tests.worlds.cli.exports import PLAN, SparseDisk, check_image, stream_of, vmdks_in
from tests.worlds.cli.fake_api import FakeTerminal, Reply, an_operation, problem
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

ROOT_DISK, DATA_DISK = SparseDisk(GIB, [0, 1, 9000]), SparseDisk(GIB, [7])
STREAM = stream_of(root=ROOT_DISK, data=DATA_DISK)
OPEN = an_operation(phase="transfer", kind="vm.export")
DONE = an_operation("succeeded", "done", kind="vm.export", notes=["the guest was quiesced"])
CAUSE = {"code": "export_failed", "detail": "the VM's node stopped sending the disks"}
FAILED = an_operation("failed", "done", kind="vm.export", error=CAUSE)
CANCEL = "/api/v1/operations/op-1/actions/cancel"


@pytest.fixture
def out(tmp_path):
    (tmp_path / "out").mkdir()
    return tmp_path / "out"


def serve(api, stream=STREAM, end=DONE, source="vms/web-1", missing_bytes=0, **plan):
    queued = an_operation(phase="admit", kind="vm.export")
    api.on("POST", f"{source}/actions/export", msgspec.to_builtins(PLAN) | plan, queued)
    api.on("GET", "operations/op-1", queued, OPEN, end)
    api.on("POST", "operations/op-1/actions/cancel", OPEN)
    headers = {"Content-Type": MEDIA_TYPE}
    api.on("GET", "exports/op-1/content", Reply(stream, 200, headers, missing_bytes=missing_bytes))


def changes(api):
    return [request.path for request in api.sent("POST") if "dry_run" not in request.query]


def names_in(directory):
    return [path.name for path in directory.iterdir()]


def downloads(api):
    return sum(request.path.endswith("/content") for request in api.requests)


@pytest.mark.parametrize(("noun", "name"), [("vm", "web-1"), ("backup", "bkp-1")])
def test_an_ova_is_written_and_explained(cli, api, out, noun, name):
    serve(api, source=f"{noun}s/{name}", left_behind=["snapshots"])

    assert cli.run(noun, "export", name, f"{out}/a.ova", terminal=FakeTerminal(tty=True)) == 0

    assert cli.stdout == f"{out}/a.ova\n"
    for text in ("not exported: snapshots", "downloading disks  [", "quiesced", "SATA", "E1000"):
        assert text in cli.stderr
    assert [request.json() for request in api.sent("POST")] == [
        {"disks": []},
        {"disks": ["root", "data"]},
    ]
    check_image(vmdks_in(out / "a.ova")[1], DATA_DISK.save(out / "raw"))


def test_qcow2_files_of_selected_disks_go_into_an_existing_directory(cli, api, out):
    serve(api, stream_of(data=DATA_DISK), disks=[msgspec.to_builtins(PLAN.disks[1])])

    options = ("--format", "qcow2", "--disk", "data", "--disk", "data", "-o", "json")
    assert cli.run("vm", "export", "web-1", str(out), *options) == 0

    assert json.loads(cli.stdout)["files"] == [f"{out}/web-1-data.qcow2", f"{out}/web-1.xml"]
    assert api.sent("POST")[0].json() == {"disks": ["data"]}
    check_image(out / "web-1-data.qcow2", DATA_DISK.save(out / "raw"))


def test_a_tpm_needs_confirmation(cli, api, out):
    serve(api, tpm=True, left_behind=["the TPM's state"])
    assert cli.run("vm", "export", "web-1", f"{out}/a.ova") == Exit.USAGE
    assert "not exported: the TPM's state" in cli.stderr
    assert (changes(api), list(out.iterdir())) == ([], [])

    serve(api, tpm=True)
    assert cli.run("vm", "export", "web-1", f"{out}/a.ova", "--yes") == 0


@pytest.mark.parametrize(
    ("name", "plan", "message"),
    [
        ("taken.ova", {}, "taken.ova already exists"),
        ("a.qcow2", {}, "use --format qcow2"),
        ("missing/a.ova", {}, "No such file or directory"),
        ("a" * 300 + ".ova", {}, "File name too long"),
        ("a.ova", {"disks": [{"name": "root", "size_gib": 2048}]}, "at most 2031 GiB"),
        ("a.ova", {"name": "../a"}, "invalid name"),
    ],
    ids=["taken", "suffix", "directory", "long", "large", "name"],
)
def test_an_unfit_output_is_refused_before_the_export_begins(cli, api, out, name, plan, message):
    serve(api, **plan)
    (out / "taken.ova").touch()

    assert cli.run("vm", "export", "web-1", f"{out}/{name}") != 0

    assert message in cli.stderr
    assert (changes(api), names_in(out)) == ([], ["taken.ova"])


@pytest.mark.parametrize("missing_bytes", [0, 45], ids=["ended", "broken"])
def test_a_cut_stream_is_explained_by_its_operation(cli, api, out, missing_bytes):
    serve(api, STREAM[:-45], FAILED, missing_bytes=missing_bytes)

    assert cli.run("vm", "export", "web-1", f"{out}/a", "--format", "qcow2") != 0

    assert f"error: {CAUSE['detail']}" in cli.stderr
    assert (downloads(api), names_in(out)) == (1, [])


@pytest.mark.parametrize(
    ("stream", "end", "message"),
    [
        (STREAM[:-45], DONE, "the export is incomplete"),
        (STREAM[:-45], OPEN, "the export is incomplete"),
        (STREAM[:999] + b"y" + STREAM[1000:], OPEN, "its SHA-256 differs"),
        (b"<html>" + STREAM, OPEN, "not a disk stream"),
        (stream_of(root=ROOT_DISK), OPEN, "lacks disk 'data'"),
        (stream_of(data=DATA_DISK, root=ROOT_DISK), OPEN, "unexpected disk 'data'"),
        (stream_of(root=ROOT_DISK, data=DATA_DISK, more=DATA_DISK), OPEN, "unexpected disk 'more'"),
    ],
    ids=["cut by a proxy", "cut unnoticed", "flipped", "foreign", "fewer", "swapped", "more"],
)
def test_a_bad_stream_cancels_the_export_and_leaves_nothing(cli, api, out, stream, end, message):
    serve(api, stream, end)

    assert cli.run("vm", "export", "web-1", f"{out}/a.ova") != 0

    assert message in cli.stderr
    assert (changes(api)[-1], downloads(api), names_in(out)) == (CANCEL, 1, [])


@pytest.mark.parametrize(
    ("error", "status", "message"),
    [
        (OSError(errno.ENOSPC, "No space left on device"), Exit.ERROR, "a.ova: No space left"),
        (KeyboardInterrupt(), Exit.INTERRUPTED, "interrupted"),
    ],
    ids=["disk full", "Ctrl-C"],
)
def test_a_local_failure_cancels_the_export(cli, api, out, monkeypatch, error, status, message):
    def write(descriptor, data, offset):
        if offset > 100_000:
            raise error
        return len(data)

    serve(api, end=OPEN)
    monkeypatch.setattr(os, "pwrite", write)

    assert cli.run("vm", "export", "web-1", f"{out}/a.ova") == status

    assert message in cli.stderr
    assert (changes(api)[-1], names_in(out)) == (CANCEL, [])


def test_an_operation_that_fails_early_is_not_downloaded(cli, api, out):
    serve(api)
    api.on("GET", "operations/op-1", FAILED)

    assert cli.run("vm", "export", "web-1", f"{out}/a.ova") != 0

    assert CAUSE["detail"] in cli.stderr
    assert downloads(api) == 0


def test_complete_files_stay_if_the_operation_cannot_be_read(cli, api, out):
    serve(api)
    api.on("GET", "operations/op-1", problem(403, "forbidden", "it needs operations:read"))

    assert cli.run("vm", "export", "web-1", f"{out}/a.ova") == 0

    assert "the files are complete, but" in cli.stderr
    assert names_in(out) == ["a.ova"]


def test_other_commands_do_not_load_the_writers():
    code = "import sys, controlplane.cli.backup.commands, controlplane.cli.vm.commands; "
    code += "print([name for name in sys.modules if '.exports.' in name or 'disk_stream' in name])"

    loaded = subprocess.check_output((sys.executable, "-c", code), cwd=ROOT, text=True)

    assert (
        loaded == "['controlplane.cli.exports.clear_data', 'controlplane.cli.exports.commands']\n"
    )


def test_encrypted_disks_are_exported_only_after_a_confirmation(cli, api, out, monkeypatch):
    fault = {"pointer": "/allow_clear", "code": "leaves_in_clear", "message": "it is in clear"}
    refusal = problem(422, "validation_failed", errors=[fault])
    serve(api)
    api.on("POST", "vms/web-1/actions/export", *[refusal] * 3, msgspec.to_builtins(PLAN), OPEN)
    monkeypatch.setattr("click.confirm", lambda *_, **__: True)
    words = ("vm", "export", "web-1", f"{out}/a.ova")

    assert cli.run(*words) == Exit.ERROR
    assert "--allow-clear: it is in clear" in cli.stderr
    assert cli.run(*words, "--yes", terminal=FakeTerminal(typed=("",))) == Exit.ERROR
    assert cli.run(*words, terminal=FakeTerminal(typed=("",))) == 0
    allowed = [request.json().get("allow_clear") for request in api.sent("POST")]
    assert allowed == [None, None, None, True, True]


def test_allow_clear_is_sent_with_the_plan_and_the_export(cli, api, out):
    serve(api, source="backups/bkp-1")
    assert cli.run("backup", "export", "bkp-1", f"{out}/a.ova", "--allow-clear") == 0
    assert [request.json()["allow_clear"] for request in api.sent("POST")] == [True, True]
