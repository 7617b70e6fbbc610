"""Tests the /etc of nodes and vaults while users are added to the machine."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from tests.lab.commands import run
from tests.lab.own_etc import mount_etc, write_etc

pytestmark = pytest.mark.lab


def test_node_keeps_its_user_after_the_machine_replaced_its_own_files(tmp_path: Path) -> None:
    write_etc(tmp_path, "novacron-agent", 64991, Path("/var/lib/novacron"))
    machine = tmp_path / "machine"
    shutil.copytree("/etc", machine, symlinks=True)
    # As `useradd` does, from outside the node.
    replace = f"nsenter --mount=/proc/{os.getpid()}/ns/mnt mv {machine}/passwd- {machine}/passwd"
    shutil.copy("/etc/passwd", machine / "passwd-")

    script = f"""
        mount --bind {machine} /etc
        {mount_etc(tmp_path)}
        {replace}
        getent passwd novacron-agent
    """

    assert "novacron-agent:x:64991:" in run("unshare", "--mount", "sh", "-ec", script)
