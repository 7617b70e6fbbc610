"""Tests that modules work as before once their docstrings are freed."""

from __future__ import annotations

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


def test_functions_lose_their_docstrings_and_keep_their_behaviour() -> None:
    module = ModuleType(__name__)
    exec(SOURCE, vars(module))

    free_docstrings([module, module])

    grown = module.Disk.grown
    assert (grown.__doc__, grown.__annotations__) == (None, {})
    assert "Return a larger size." not in grown.__code__.co_consts
    assert (msgspec.convert({"size": 2}, module.Disk).grown(), module.unit()) == (3, "GiB")
