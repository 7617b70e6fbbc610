"""Runs the script of ``novacron-flush-guard.service`` with models of the programs that it calls."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from tests.lab.start_guard import script

# ``rules``, ``handle`` and ``counter`` are the kernel's state. ``fails`` has an option that fails.
MODELS = {
    "ebtables-nft": """grep -qsx -e "$3" fails && exit 1
        case $3 in -L) cat rules;; -A) shift 4; echo "$*" >>rules;; esac""",
    "nft": """case $1 in
        add) echo $$ >handle;;
        create) mkdir counter;;
        *) cat handle;;
    esac""",
    "systemctl": """case $* in
        *is-active*) test -e firewall;;
        *) ! grep -qsx reload fails && echo >>reloads;;
    esac""",
}
FLUSH_EBTABLES, RESTORE_EBTABLES = ": >rules", "rmdir counter"
FLUSH_ALL = f"{FLUSH_EBTABLES}; {RESTORE_EBTABLES}; rm handle"


@pytest.mark.parametrize(
    ("events", "reloads"),
    [
        ([], 0),
        (["echo -i vnet0 -j libvirt-I-vnet0 >>rules", "sed -i /vnet0/d rules"], 0),
        ([FLUSH_EBTABLES], 1),
        ([FLUSH_EBTABLES, FLUSH_EBTABLES], 2),
        ([FLUSH_ALL], 1),
        ([RESTORE_EBTABLES], 1),
        (["touch firewall", RESTORE_EBTABLES], 1),
        (["touch firewall", FLUSH_EBTABLES], 1),
        (["touch firewall", FLUSH_ALL], 0),
        (["echo -L >fails"], 0),
        (["echo -A >fails", FLUSH_EBTABLES], 0),
        (["echo reload >fails", FLUSH_EBTABLES, "rm fails"], 1),
    ],
)
def test_guard_reloads_libvirtd_once_for_each_flush_that_no_firewall_repairs(
    events: list[str], reloads: int, tmp_path: Path
) -> None:
    for name, text in {**MODELS, "rules": "", "reloads": ""}.items():
        (tmp_path / name).write_text(text and f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    one_pass = f"sleep() {{ exit; }}; {script('novacron-flush-guard')}"

    for event in (":", *events, ":", ":"):
        subprocess.run(
            ("sh", "-c", f"{event}; {one_pass}"),
            cwd=tmp_path,
            env={"PATH": f"{tmp_path}:{os.defpath}"},
            check=False,
        )

    assert (tmp_path / "reloads").read_text().count("\n") == reloads
