"""The vault checks URLs and answers of sources, and its importer suits the oldest Python there."""

from __future__ import annotations

import ast
import gzip
import json
import sys
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from shared.errors import ValidationFailed
from shared.parts.import_sources import SourcePlace
from tests.source_tree import files, imports, nodes, text
from tests.vault.played_proxmox import PlayedProxmox
from vault.importer import programs
from vault.importer.found_vms import read_guests
from vault.importer.libvirt_host import last_start
from vault.importer.main import carry_out
from vault.importer.proxmox_host import ProxmoxHost
from vault.source_answers import decode_guests, decode_vms
from vault.source_routes import SourceRoutes, SourceUrl, parse_url

UUID, OTHER_UUID = "5b1e0c1a-7d2f-4c3b-9a10-0000000000aa", "5b1e0c1a-7d2f-4c3b-9a10-0000000000bb"
# Came with Python 3.7 to 3.11, and are easily used.
NEWER_MODULES = {"__future__", "contextvars", "dataclasses", "graphlib", "tomllib", "zoneinfo"}
NEWER_NAMES = {
    *("capture_output", "missing_ok", "removeprefix", "removesuffix", "is_relative_to", "isascii"),
    *("nullcontext", "cached_property", "fromisoformat", "time_ns", "monotonic_ns", "pairwise"),
    *("Literal", "Protocol", "TypedDict", "Final", "with_stem"),
}


def test_importer_needs_only_the_standard_library_of_python_3_6() -> None:
    for file in files("vault/importer"):
        ast.parse(text(file), feature_version=(3, 6))
        others = {name.split(".")[0] for name in imports(file) if "vault.importer" not in name}
        assert others <= (sys.stdlib_module_names - NEWER_MODULES) | {"vault"}, file
        assert "from __future__ import annotations\n" not in text(file), file
        for node in nodes(file):
            names = {getattr(node, field, None) for field in ("attr", "arg", "name")}
            assert not names & NEWER_NAMES, file
            if isinstance(node, ast.Subscript) and isinstance(node.value, ast.Name):
                assert node.value.id not in ("list", "dict", "set", "tuple", "type"), file


def test_url_names_kind_user_address_port_and_directory() -> None:
    assert parse_url("proxmox://pve1") == SourceUrl("proxmox", "root", "pve1", 22, "/")
    assert parse_url("files://me@[fd00::1]:2222/srv/my vms/") == SourceUrl(
        "files", "me", "fd00::1", 2222, "/srv/my vms"
    )


@pytest.mark.parametrize(
    "url",
    [
        "ssh://a",
        "files://nas",
        "libvirt://a/system",
        "libvirt://-oX",
        "proxmox://a:0",
        "files://a/\n",
    ],
)
def test_bad_url_is_refused(url: str) -> None:
    with pytest.raises(ValidationFailed):
        parse_url(url)


def test_host_key_with_a_second_line_is_refused(tmp_path: Path) -> None:
    key = f"ssh-ed25519 {'A' * 68}"
    place = SourcePlace(source="source-1", url="libvirt://kvm7", host_key=f"{key}\n* {key}")
    with pytest.raises(ValidationFailed):
        SourceRoutes(tmp_path).find(place)


@pytest.mark.parametrize(
    "fault", [{"vcpus": "two"}, {"vcpus": -1}, {"name": "w" * 5000}, {"nics": [{}] * 300}]
)
def test_vm_whose_description_makes_no_sense_does_not_spoil_the_others(
    fault: dict[str, object],
) -> None:
    vms = [{"key": "1", "name": "web"} | fault, {"key": "2", "name": "d\x1bb"}]

    bad, good = decode_vms(json.dumps({"vms": vms}).encode()).vms

    assert [each.code for each in bad.obstacles] == ["unreadable"]
    assert (good.name, good.obstacles) == ("d b", ())


@pytest.mark.parametrize("body", [b"{}", b'{"guests": {"2": {"power": "off"}}}', b"\xff"])
def test_faulty_answer_is_not_taken_for_a_missing_guest(body: bytes) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        decode_guests(body, ("1",))


def test_start_is_found_in_a_compressed_log(tmp_path: Path) -> None:
    start = b"2026-01-02 03:04:05.678+0000: starting up libvirt version: 9.0.0\n"
    (tmp_path / "web.log").write_bytes(start)
    stamp = last_start(tmp_path, "web")
    (tmp_path / "web.log").write_text("2026-01-03 00:00:00.000+0000: shutting down\n")
    (tmp_path / "web.log.2.gz").write_bytes(gzip.compress(start))

    assert last_start(tmp_path, "web") == stamp != ""
    assert last_start(tmp_path, "we") == ""


def test_proxmox_definition_is_read_from_its_file(tmp_path: Path) -> None:
    (tmp_path / "100.conf").write_text("name: web\ncores: 3\n")

    assert ProxmoxHost(tmp_path).describe("100").vm["vcpus"] == 3


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> PlayedProxmox:
    played = PlayedProxmox(tmp_path)
    played.install(tmp_path)
    for name, value in (played.environment | {"PATH": str(tmp_path)}).items():
        monkeypatch.setenv(name, value)
    return played


@pytest.mark.parametrize("uuid", [UUID, OTHER_UUID])
def test_proxmox_vm_is_reported_and_released_only_with_the_imports_uuid(
    node: PlayedProxmox, tmp_path: Path, uuid: str
) -> None:
    node.add_vm(100, "web", {}, lock="migrate", config=[f"smbios1: uuid={uuid}"])
    look = {"do": "look", "keys": ["100"], "uuids": {"100": UUID}, "is_decided": False}
    release = {"do": "release", "source": str(tmp_path), "key": "100", "uuid": UUID}
    release |= {"start": True, "autostart": False}

    seen = [carry_out(ProxmoxHost(tmp_path), order, Mock())["guests"] for order in (look, release)]

    is_own = uuid == UUID
    assert ["100" in guests for guests in seen] == [is_own, is_own]
    assert (node.vm(100)["running"], not node.vm(100)["lock"]) == (is_own, is_own)


def test_proxmox_guest_is_not_gone_unless_both_uuids_are_known_and_differ(
    node: PlayedProxmox, tmp_path: Path
) -> None:
    other = f"smbios1: uuid={OTHER_UUID}"
    definitions = {
        "101": f"smbios1: uuid={UUID.upper()}",
        "102": "cores: 2",
        "103": "smbios1: uuid=00000000-0000-0000-0000-000000000000",
        "104": f"{other}\n[snapshot]\nsmbios1: uuid={UUID}",
        "105": f"cores: 2\n[PENDING]\n{other}",
        "106": other,  # The import has no UUID.
        "107": other,  # It cannot be read.
    }
    for key, definition in definitions.items():
        node.add_vm(int(key), f"vm-{key}", {}, running=True)
        (tmp_path / f"{key}.conf").write_text(definition)
    (tmp_path / "107.conf").unlink()
    with node.state() as state:
        state["broken"] = ["qm config"]
    uuids = dict.fromkeys(definitions, UUID) | {"106": ""}

    seen = read_guests(ProxmoxHost(tmp_path), list(uuids), uuids)

    assert {key: guest["power"] for key, guest in seen.items()} == dict.fromkeys(uuids, "running")


def test_work_that_hangs_holds_up_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(programs, "PATIENCE_S", 0.01)
    ended = threading.Event()
    keys = [*(f"hangs-{number}" for number in range(programs.AT_ONCE)), "good"]

    results = programs.for_each(keys, lambda key: key == "good" or ended.wait(), limit_s=0.2)
    ended.set()

    assert results.pop("good") is True
    assert all("may be unresponsive" in str(each) for each in results.values())
