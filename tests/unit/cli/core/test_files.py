"""Tests the command's file arguments, and output streams that cannot encode its text."""

from __future__ import annotations

import gzip
import io
import os
import subprocess
import sys
from pathlib import Path

import pytest

from controlplane.cli.core.terminal import Terminal
from tests.worlds.api.ssh_keys import FINGERPRINT, PUBLIC_KEY
from tests.worlds.cli.fake_api import Cli, FakeApi, a_vm
from tests.worlds.cli.fixtures import api, cell, cli

__all__ = ["api", "cell", "cli"]

SPEC = '# Köln\nname = "web-1"\n[labels]\ncity = "koeln"\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_vm_is_made_of_a_file_however_it_was_saved(
    cli: Cli, api: FakeApi, tmp_path: Path, encoding: str
) -> None:
    (tmp_path / "vm.toml").write_bytes(SPEC.replace("\n", "\r\n").encode(encoding))
    (tmp_path / "user").write_bytes(gzip.compress("#!/bin/sh\r\necho ü".encode(encoding)))
    api.on("POST", "vms", {"vms": [{"name": "web-1"}]})
    options = ("--file", str(tmp_path / "vm.toml"), "--user-data", str(tmp_path / "user"))

    assert cli.run("vm", "create", "--dry-run", *options) == 0, cli.stderr
    sent = api.sent("POST")[0].json()
    assert (sent["labels"], sent["name"]) == ({"city": "koeln"}, "web-1")
    assert sent["cloud_init"]["user_data"] == "#!/bin/sh\r\necho ü"


@pytest.mark.parametrize(
    ("name", "content", "reason"),
    [
        ("vm.toml", SPEC.encode("latin-1"), "byte 0xF6 at line 1, character 4 is not UTF-8"),
        ("vm.yaml", b"name: web-1\n", "YAML is not supported: write TOML or JSON"),
        ("vm.JSON", b'{"name": "a" "b"}', "line 1 column 14"),
    ],
)
def test_a_file_that_is_no_vm_is_told_why(
    cli: Cli, api: FakeApi, tmp_path: Path, name: str, content: bytes, reason: str
) -> None:
    (tmp_path / name).write_bytes(content)

    assert cli.run("vm", "create", "--file", str(tmp_path / name)) == 2
    assert reason in cli.stderr
    assert api.requests == []


def test_a_file_with_a_value_in_the_place_of_an_object_is_refused(
    cli: Cli, api: FakeApi, tmp_path: Path
) -> None:
    (tmp_path / "vm.json").write_text('{"name": "a", "spec": 5}')

    assert cli.run("vm", "create", "--vcpus", "1", "--file", str(tmp_path / "vm.json")) == 2
    assert "'spec' in the file must be an object" in cli.stderr
    assert api.requests == []


def test_a_private_key_is_not_sent(cli: Cli, api: FakeApi, tmp_path: Path) -> None:
    private = tmp_path / "id_ed25519"
    private.write_text("-----BEGIN OPENSSH PRIVATE KEY-----\nb3Blbn\n")
    private.with_suffix(".pub").write_text(f"\ufeff{PUBLIC_KEY}\r\n", encoding="utf-8")
    api.on("POST", "ssh-keys", {"name": "ada", "fingerprint": FINGERPRINT})

    assert cli.run("ssh-key", "add", "ada", str(private)) == 1
    assert f"use {private}.pub" in cli.stderr
    assert api.requests == []
    assert cli.run("ssh-key", "add", "ada", f"{private}.pub") == 0
    assert api.requests[0].json() == {"name": "ada", "public_key": PUBLIC_KEY}


def test_a_login_takes_files_as_they_were_saved(cli: Cli, api: FakeApi, tmp_path: Path) -> None:
    api.on("GET", "cluster", {"id": "cluster-1", "cell": "k3f9q2"})
    files = cli.files
    ca, token = tmp_path / "ca.crt", tmp_path / "token"
    around = "Inhaber: Jörg\r\n".encode("latin-1")
    ca.write_bytes(around + files.ca_file.read_bytes().replace(b"\n", b"\r\n"))
    token.write_bytes(files.token_file.read_text().encode("utf-16"))
    options = ("--ca", str(ca), "--token-file", str(token))

    assert cli.run("login", "--endpoint", api.url, *options) == 0, cli.stderr
    ca.write_bytes(b"\x30\x82\x01\x00")
    assert cli.run("login", "--endpoint", api.url, *options) == 1
    assert "openssl x509 -inform der" in cli.stderr


def test_characters_that_a_stream_cannot_encode_are_replaced_but_not_in_json(
    cli: Cli, api: FakeApi
) -> None:
    shown = io.BytesIO()
    terminal = Terminal(io.TextIOWrapper(shown, "ascii"), io.TextIOWrapper(io.BytesIO(), "ascii"))
    terminal.print("Köln")
    terminal.tell("Köln")
    assert shown.getvalue() == b"K?ln\n"
    assert not terminal.shows("ö")
    api.on("GET", "vms/web-1", a_vm() | {"name": "Köln"})
    environ = {**os.environ, **cli.environ, "PYTHONIOENCODING": "ascii"}
    command = (sys.executable, "-m", "controlplane.cli.main", "vm", "show", "web-1", "-o", "json")
    done = subprocess.run(command, env=environ, capture_output=True, check=True)
    assert b'"K\\u00f6ln"' in done.stdout
    # Somebody has closed the streams, or has stopped reading.
    for end in (">&- 2>&-", "| true"):
        line = f"{sys.executable} -m controlplane.cli.main version {end}"
        ended = subprocess.run(line, shell=True, env=environ, capture_output=True, check=True)
        assert ended.stderr == b""


def test_an_argument_of_another_encoding_is_told(cli: Cli) -> None:
    assert cli.run("vm", "create", "K\udcf6ln") == 2
    assert "'K?ln' is not valid in this terminal's encoding" in cli.stderr
