"""Shares the fixtures of ``tests/console/core/test_vm_words.py``."""

from __future__ import annotations

import re

from tests.source_tree import text

APP = "controlplane/console/static/app"


def entries(path: str, table: str) -> set[str]:
    """Return the keys of a table in one of the console's modules."""
    body = text(f"{APP}/{path}").partition(f"const {table} = {{\n")[2].partition("\n};")[0]
    return set(re.findall(r'^  [\["]?([\w.]+)[\]"]?: ', body, re.M))
