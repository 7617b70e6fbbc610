"""Tests that modules work as before once their docstrings are freed."""

from __future__ import annotations

import subprocess
import sys
from types import ModuleType

import msgspec

from shared.runtime.docstrings import free_docstrings

SOURCE = '''
from msgspec import Struct

class Disk(Struct):
    size: int

    def grown(self, by: int = 1) -> int:
        """Return a larger size."""
        return self.size + by

def unit() -> str:
    return "GiB"
'''
LATER_IMPORTS = """
import importlib, pkgutil
import controlplane.__main__
controlplane.__main__.free_unread_text()
for module in pkgutil.walk_packages(controlplane.__path__, "controlplane."):
    if ".cli" not in module.name:
        importlib.import_module(module.name)
import numpy.ma
"""


def test_replica_can_import_all_modules_afterwards() -> None:
    ended = subprocess.run([sys.executable, "-c", LATER_IMPORTS], capture_output=True, check=False)
    assert (ended.returncode, ended.stderr) == (0, b"")


def test_functions_lose_their_docstrings_and_keep_their_behaviour() -> None:
    module = ModuleType(__name__)
    exec(SOURCE, vars(module))

    free_docstrings([module, module])

    grown = module.Disk.grown
    assert (grown.__doc__, grown.__annotations__) == (None, {})
    assert "Return a larger size." not in grown.__code__.co_consts
    assert (msgspec.convert({"size": 2}, module.Disk).grown(), module.unit()) == (3, "GiB")
