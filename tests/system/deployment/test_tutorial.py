"""Runs the commands of docs/tutorial.md on an empty machine, in their order."""

from __future__ import annotations

import json
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.lab.containers.full_lab import FullLab
from tests.lab.containers.full_node import FullNode
from tests.lab.containers.site import PLAYBOOK_LIMIT_S, SETTINGS
from tests.lab.guests.debian_image import ensure_debian_image
from tests.release.kept import put_archives
from tests.source_tree import ROOT

pytestmark = [pytest.mark.lab, pytest.mark.long]

INVENTORY = "ansible/inventories/mine"
# The machine reaches no package index. A reader waits for the guest, and accepts its host key.
PRELUDE = """\
set -ex
export LC_ALL=C.UTF-8 PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/clone/wheels
ssh() {
    until command ssh -n -o StrictHostKeyChecking=accept-new "$1" true; do sleep 5; done
    command ssh -n "$@"
}
cd /srv/clone
"""


def copy_clone(node: FullNode, directory: Path) -> None:
    """Give the machine what a reader builds or downloads."""
    clone = directory / "clone"
    shutil.copytree(ROOT / "ansible", clone / "ansible")
    (clone / "dist").mkdir()
    put_archives(clone / "dist")
    shutil.copy(ensure_debian_image(), clone / "debian-13-generic-amd64.qcow2")
    download = ("pip", "download", "--quiet", "--dest", str(clone / "wheels"), "ansible-core")
    subprocess.run((sys.executable, "-m", *download), check=True)
    with (clone / "ansible/inventories/one/group_vars/all.yml").open("a") as variables:
        variables.write(f"agent_qemu_settings: {json.dumps(SETTINGS['agent_qemu_settings'])}\n")
    node.copy(Path(shutil.make_archive(str(clone), "tar", clone)), Path("/srv/clone.tar"))
    node.run("mkdir /srv/clone && tar -xf /srv/clone.tar -C /srv/clone")


def tutorial_script(address: str) -> str:
    page = (ROOT / "docs/tutorial.md").read_text()
    script = "".join(
        f"echo {shlex.quote(block)} >{INVENTORY}/hosts.yml\n" if language == "yaml" else block
        for language, block in re.findall(r"```(\w*)\n(.*?)```", page, re.DOTALL)
    )
    backup = "$(novacron backup ls --vm web-1 | awk 'NR == 2 {print $1}')"
    script = script.replace("./dev build\n", "").replace("BACKUP", backup)
    return PRELUDE + script.replace("192.0.2.11", address)


def test_tutorial_restores_the_deleted_file(tmp_path: Path) -> None:
    with FullLab(1) as lab:
        (node,) = lab.nodes
        copy_clone(node, tmp_path)
        script = shlex.quote(tutorial_script(node.address))
        output = node.run(f"set -o pipefail; bash -c {script} 2>&1 | tee log", 2 * PLAYBOOK_LIMIT_S)
    print(output)
    assert output.splitlines()[-1] == "important data"
