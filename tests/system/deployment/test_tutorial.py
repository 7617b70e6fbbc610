"""Runs the commands of docs/tutorial.md on a fresh server, with a real Debian guest."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.lab.containers.builder import build_package
from tests.lab.containers.fresh_server import (
    USE_CATALOG_MIRROR,
    as_user,
    fresh_server,
    publish_image,
)
from tests.lab.containers.full_root import own_suite
from tests.lab.guests.debian_image import ensure_debian_image
from tests.source_tree import ROOT

pytestmark = [pytest.mark.lab, pytest.mark.long]

# The emulated guest boots twice, on a machine that may be busy.
LIMIT_S = 2_400.0
# A reader waits for the guest, and accepts its host key. Each command is printed with its time.
PRELUDE = """\
ssh() {
    until command ssh -n -o StrictHostKeyChecking=accept-new "$1" true; do sleep 5; done 2>/dev/null
    command ssh -n "$@"
}
PS4='[$SECONDS s] '
set -x
"""


def tutorial_script() -> str:
    page = (ROOT / "docs/tutorial.md").read_text()
    script = "".join(re.findall(r"```\w*\n(.*?)```", page, re.DOTALL))
    before, command, after = script.partition("novacron image import")
    backup = "$(novacron backup ls --vm web-1 | awk 'NR == 2 {print $1}')"
    return PRELUDE + before + USE_CATALOG_MIRROR + command + after.replace("BACKUP", backup)


def test_tutorial_restores_the_deleted_file(tmp_path: Path) -> None:
    package = build_package(own_suite(), tmp_path / "dist")
    with fresh_server(own_suite(), package) as server:
        publish_image(server, ensure_debian_image())
        output = server.run(as_user(f"({tutorial_script()}) 2>&1 | tee log"), LIMIT_S)
    print(output)
    lines = output.splitlines()
    assert lines[-1] == "important data"
    assert lines.count("important data") == 2, "once from the download, and once from the restore"
