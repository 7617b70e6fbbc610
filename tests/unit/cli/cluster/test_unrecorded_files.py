"""Tests `novacron cluster restore-review --files` and `novacron volume recover`."""

from __future__ import annotations

import json

import pytest
from msgspec import to_builtins

from controlplane.services.pools.unrecorded_files import UnrecordedFile, UnrecordedFiles
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

VOLUME = "volume-abcdef00000000000000000001"
FILE = UnrecordedFile(
    kind="volume",
    owner=VOLUME,
    vm_name="",
    pool="fast",
    node="",
    name=f"{VOLUME}+3.qcow2",
    used_bytes=2**30,
)


def test_files_are_listed_with_what_was_not_checked(cli, api):
    files = UnrecordedFiles(items=(FILE,), total=3, unchecked=("pool default: n2: unreachable",))
    api.on("GET", "cluster/restore-review/files", to_builtins(files))

    assert cli.run("cluster", "restore-review", "--files", "--node", "n1") == 0

    assert api.requests[0].query == {"node": ["n1"]}
    for text in (FILE.name, "shared", "2 smaller files", "not checked in pool default: n2"):
        assert text in cli.stdout


@pytest.mark.parametrize("options", [("--files", "--confirm"), ("--confirm", "--node", "n1")])
def test_options_that_could_confirm_by_mistake_are_refused(cli, api, options):
    assert cli.run("cluster", "restore-review", *options) == 2
    assert not api.requests


def test_a_volume_is_named_by_any_of_its_files(cli, api):
    api.on("POST", "cluster/actions/recover-volume", {})

    assert cli.run("volume", "recover", FILE.name, "orders", "-o", "json") == 0

    assert json.loads(api.requests[0].body) == {"id": VOLUME, "name": "orders", "node": None}
