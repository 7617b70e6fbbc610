"""Tests what `novacron up` leaves alone when it adds a vault; tests/release runs a real one."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from standalone.cell import PortNumbers, Record
from standalone.layout import SYSTEM
from standalone.local_vault import LocalVault
from standalone.qemu_access import RULE_FILES, RULES, allow_in_apparmor

ROLE = Path(__file__).parents[3] / "ansible/roles/agent/tasks/libvirt.yml"


@pytest.mark.parametrize(
    ("other", "is_requested"),
    [("cellar", False), ("tower", True), ("", True)],
    ids=["another vault", "another vault of this name", "configured by other means"],
)
def test_existing_vault_is_left_alone(tmp_path: Path, other: str, is_requested: bool) -> None:
    layout = replace(SYSTEM, is_system=False, config_dir=tmp_path, data_dir=tmp_path)
    vaults = [f'{{"name": "{other}", "address": "192.0.2.9:8446"}}'.encode()] if other else []
    if not other:
        layout.vault_config.touch()
    files, client = list(tmp_path.iterdir()), Mock(**{"collect.return_value.items": vaults})
    record = Record(name="tower", address="192.0.2.7", ports=PortNumbers())

    assert not LocalVault(layout, record, client, print).prepare(Path(), is_requested=is_requested)

    assert list(tmp_path.iterdir()) == files
    client.post.assert_not_called()


def test_apparmor_gets_the_rules_of_the_role_once(tmp_path: Path) -> None:
    for name in ("abstractions/libvirt-qemu", RULE_FILES[0]):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text("/mine r,")

    allow_in_apparmor(tmp_path)
    allow_in_apparmor(tmp_path)

    lines = (tmp_path / RULE_FILES[0]).read_text().splitlines()
    assert lines == ["/mine r,", "# BEGIN NovaCron", *RULES, "# END NovaCron"]
    assert all(text in ROLE.read_text() for text in (*RULES, *RULE_FILES))
