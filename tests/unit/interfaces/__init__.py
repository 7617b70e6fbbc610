"""Tests the planning of nodes' interfaces, which is part of the Ansible collection."""

from __future__ import annotations

import importlib
import importlib.util
import sys
from types import ModuleType

from tests.source_tree import ROOT

_PACKAGE = "collection_interfaces"


def load(name: str) -> ModuleType:
    """Import a module of the package, which only Ansible's loader would find."""
    if _PACKAGE not in sys.modules:
        path = ROOT / "ansible/plugins/module_utils/interfaces/__init__.py"
        spec = importlib.util.spec_from_file_location(_PACKAGE, path)
        sys.modules[_PACKAGE] = importlib.util.module_from_spec(spec)
    return importlib.import_module(f"{_PACKAGE}.{name}")
