"""`./dev` installs quietly, and shows the end of its log when apt, venv or pip fail.

Stand-ins for these programs are all that a copy of the script finds.
"""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

from tests.source_tree import text

# Each prints 300 lines. `FAILS` names a command that then fails halfway, with status 7.
STAND_IN = """\
#!/bin/bash
command="${0##*/} $*"
case $command in
    *" -m tests."*) echo started; exit ;;
    "apt-get "*) [[ -x policy-rc.d ]] || exit 99 ;;
    *" -m venv "*) mkdir -p "$3/bin" && cp "$0" "$3/bin/python" ;;
    *" -m pip install "*) ;;
    *) exit 0 ;;
esac
for number in {1..300}; do echo "line $number of $command"; done
[[ -z $FAILS || $command != *"$FAILS"* ]] || exit 7
"""
TOOLS = (
    *("cat", "chmod", "cp", "cut", "dirname", "echo", "grep", "mkdir"),
    *("readlink", "rm", "sha256sum", "sort", "tail", "xargs"),
)


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    script = text("dev").replace("/usr/sbin/policy-rc.d", "policy-rc.d")
    script = script.replace("/usr/bin/python3", "python3").replace("$EUID", "0")
    assert "/usr/" not in script
    (tmp_path / "dev").write_text(script)
    (tmp_path / "pyproject.toml").touch()
    (tmp_path / ".python-version").write_text("3.14\n")
    programs = tmp_path / "programs"
    programs.mkdir()
    for name in ("apt-get", "dpkg-query", "systemctl", "python3"):
        (programs / name).write_text(STAND_IN)
        (programs / name).chmod(0o755)
    for name in TOOLS:
        (programs / name).symlink_to(shutil.which(name) or name)
    return tmp_path


def test_each_installed_thing_is_one_line(checkout: Path) -> None:
    lab = _run(checkout, "lab", "up")
    vendor = _run(checkout, "vendor")

    assert lab.stdout == vendor.stdout == "started\n"
    assert [" ".join(line.split()[:3]) for line in lab.stderr.splitlines()] == [
        "installing Debian packages",
        "creating a virtual",
        "installing Python packages",
    ]
    assert vendor.stderr.splitlines() == [
        "installing Python packages for agent, cli, controlplane, dev",
        "installing Node.js",
    ]


@pytest.mark.parametrize("command", ["apt-get update", "apt-get install", "venv", "pip install"])
def test_failed_installation_shows_the_end_of_its_log(checkout: Path, command: str) -> None:
    outcome = _run(checkout, "lab", "up", fails=command)

    assert outcome.returncode == 7
    assert outcome.stdout == ""
    *_, last, error = outcome.stderr.splitlines()
    assert last.startswith("line 300 of ")
    assert command in last
    assert error.endswith(".cache/install.log")
    assert (
        f"line 1 of {last.partition(' of ')[2]}\n" in (checkout / ".cache/install.log").read_text()
    )
    assert not (checkout / "policy-rc.d").exists()


def _run(checkout: Path, *words: str, fails: str = "") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["/bin/bash", "dev", *words],
        cwd=checkout,
        env={"PATH": str(checkout / "programs"), "FAILS": fails},
        check=False,
        capture_output=True,
        text=True,
        timeout=60,
    )
