"""Runs the script of ``novacron-start-guard.service`` for libvirtds that have no systemd.

Without it, one deadlocked start makes every later test of the same libvirtd time out.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from tests.lab.layout import MARK
from tests.source_tree import ROOT

_OF_LABS = (
    'pidof() { for found in $(command pidof "$1"); do '
    f"grep -qsz '^{MARK}$' /proc/$found/environ && echo $found; done; }}; "
)


def script(service: str = "novacron-start-guard") -> str:
    unit = (ROOT / f"systemd/{service}.service").read_text().replace("\\\n", " ")
    found = re.search(r"^ExecStart=/bin/sh -c '(.*)'$", unit, re.MULTILINE)
    assert found is not None, "the unit has its script on one line"
    return found[1].replace("$$", "$")


@contextmanager
def guarding_labs() -> Iterator[None]:
    """Guard the libvirtds of labs, and no others, for the length of the block."""
    command = ("setpriv", "--pdeathsig=KILL", "sh", "-c", _OF_LABS + script())
    with subprocess.Popen(command, start_new_session=True) as guard:
        try:
            yield
        finally:
            os.killpg(guard.pid, signal.SIGKILL)
