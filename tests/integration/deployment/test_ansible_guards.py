"""Runs the agent role's tasks for guards in a temporary directory, with a model of systemctl."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from tests.ansible_play import COLLECTION, run_playbook

GUARD = "novacron-flush-guard.service"
# Like systemd, it runs a unit until it is stopped, and then knows it only by its file.
SYSTEMCTL = """#!/bin/sh
cd "$(dirname "$0")"
case $1 in
    show) test -e "$2" && echo LoadState=loaded || echo LoadState=not-found
        test -e "$2.runs" && echo ActiveState=active || echo ActiveState=inactive;;
    stop) test -e "$2" && rm "$2.runs";;
    *) exit 1;;
esac
"""


@pytest.mark.long
def test_rollback_stops_a_guard_before_removing_it_and_can_be_repeated(tmp_path: Path) -> None:
    tasks = (COLLECTION / "roles/agent/tasks/guards.yml").read_text()
    for directory in ("/etc/systemd/system", "/opt/novacron"):
        tasks = tasks.replace(directory, str(tmp_path))
    (tmp_path / "guards.yml").write_text(tasks)
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    for name in (GUARD, f"{GUARD}.runs"):
        (tmp_path / name).touch()
    play = {
        "hosts": "all",
        "gather_facts": False,
        "environment": {"PATH": f"{tmp_path}:{os.defpath}"},
        "vars": {"novacron_version": "0.7.0"},
        "tasks": [{"ansible.builtin.include_tasks": "guards.yml"}] * 2,
    }
    node = {"ansible_connection": "local", "ansible_python_interpreter": sys.executable}

    done = run_playbook(tmp_path, [play], {"all": {"hosts": {"n1": node}}})

    assert done.returncode == 0, done.stdout + done.stderr
    assert not list(tmp_path.glob(f"{GUARD}*"))
    assert "changed=2 " in done.stdout
