"""novacron backup target copy, and adopt from a bucket."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.worlds.cli.fake_api import Cli, FakeApi, Reply, an_operation, listing
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

URL, AT = "s3://acme/main", "2026-11-20T10:00:00.25Z"
KEY = {"url": URL, "access_key_id": "owl", "secret_access_key": "wet/owls"}
UNKNOWN = {"check": "lifecycle", "verdict": "unknown", "detail": "the key may not read it"}
COPY = {
    "place": {"url": URL},
    "since": AT,
    "manifest_at": AT,
    "pending_bytes": 3 * 1024**3,
    "protection": [UNKNOWN],
    "problems": ["the key is refused"],
    "findings": [{"at": AT, "detail": "1 object was missing"}],
}
TARGET = {"id": "backup-target-1", "name": "main", "created_at": AT, "copy": COPY}


@pytest.fixture
def key(tmp_path: Path) -> tuple[str, str]:
    (tmp_path / "key").write_text("owl\nwet/owls\n")
    return "--key-file", str(tmp_path / "key")


def test_a_copy_is_set_shown_and_stopped(cli: Cli, api: FakeApi, key: tuple[str, str]) -> None:
    api.on("POST", "backup-targets/main/actions/copy", TARGET)
    assert cli.run("backup", "target", "copy", "main", URL, *key, "--mib-per-s", "5") == 0
    assert api.sent("POST")[0].json() == KEY | {"mib_per_s": 5}
    assert "lifecycle unknown: the key may not read it" in cli.stdout

    api.on("GET", "backup-targets/main", TARGET)
    assert cli.run("backup", "target", "show", "main") == 0
    for shown in (URL, "3 GiB", "the key is refused", "1 object was missing"):
        assert shown in cli.stdout

    api.on("GET", "backups", listing({"at": AT, "target_name": "main", "off_site": True}))
    assert cli.run("backup", "ls") == 0
    assert "main, off-site" in cli.stdout

    api.on("POST", "backup-targets/main/actions/stop-copy", TARGET | {"copy": None})
    assert cli.run("backup", "target", "copy", "main", "--stop") == 0
    assert "nothing was deleted" in cli.stdout


def test_a_recovery_lists_points_that_at_accepts(
    cli: Cli, api: FakeApi, key: tuple[str, str]
) -> None:
    point = {"at": AT, "vault": "cellar", "size_bytes": 2 * 1024**3, "backups": 7}
    plan = {"points": [point], "chosen": point, "free_bytes": 9 * 1024**3}
    done = Reply(an_operation("succeeded", kind="backup_target.recover"), 202)
    api.on("POST", "backup-targets/actions/adopt-copy", plan, plan, done)
    adopt = ("backup", "target", "adopt", "main", URL, *key, "--passphrase-file", key[1])
    assert cli.run(*adopt, "--to", "/new", "--dry-run") == 0
    assert "2 GiB of 2026-11-20T10:00:01Z to /new, which has 9 GiB free" in cli.stdout

    assert cli.run(*adopt, "--to", "/new", "--at", "2026-11-20T10:01Z") == 0
    assert "main recovered to /new" in cli.stdout
    assert api.sent("POST")[2].json()["secret_access_key"] == "wet/owls"


def test_replacing_a_target_needs_confirmation(
    cli: Cli, api: FakeApi, key: tuple[str, str]
) -> None:
    point = {"at": AT, "vault": "cellar", "size_bytes": 1, "backups": 7}
    plan = {"points": [], "chosen": point, "free_bytes": 9, "notes": ["this replaces main"]}
    done = Reply(an_operation("succeeded", kind="backup_target.recover"), 202)
    api.on("POST", "backup-targets/actions/adopt-copy", plan, done)
    adopt = ("backup", "target", "adopt", "main", URL, *key, "--passphrase-file", key[1])
    assert cli.run(*adopt, "--to", "/new") == 2
    assert "this replaces main" in cli.stderr
    assert cli.run(*adopt, "--to", "/new", "--yes") == 0
    assert len(api.sent("POST")) == 2


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("copy main", "either s3://BUCKET/PREFIX or --stop"),
        (f"copy main {URL} --stop", "either s3://BUCKET/PREFIX or --stop"),
        ("copy main --stop --dry-run", "--dry-run: not allowed with --stop"),
        (f"copy main {URL} --key-file /dev/null", "the key file has no"),
        (f"adopt main {URL}", "a bucket needs --key-file and --to"),
        (f"adopt main {URL} --at yesterday", "must be a time such as"),
        (f"adopt main {URL} --key-file - --passphrase-file -", "only one of"),
        ("adopt main /backup --dry-run --to /new", "--to, --dry-run: only for a URL"),
    ],
)
def test_bad_options_send_nothing(cli: Cli, api: FakeApi, words: str, message: str) -> None:
    assert cli.run("backup", "target", *words.split()) == 2
    assert message in cli.stderr
    assert not api.sent("POST")
