"""Starts the importer: loads its modules from standard input, without writing a file.

The vault sends this file first, and then a line of JSON with the source of each module by its path.
"""

import importlib
import importlib.util
import json
import signal
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Dict, Optional

# A link that is cut while the modules come must not leave this process behind.
ARRIVAL_LIMIT_S = 120


class _SentModules:
    """Finds and loads the modules that the vault has sent, also where NovaCron is installed."""

    def __init__(self, sources: Dict[str, str]) -> None:
        self._sources = sources

    def find_spec(self, name: str, *_: object) -> Optional[ModuleSpec]:
        stem = name.replace(".", "/")
        for path, is_package in ((stem + "/__init__.py", True), (stem + ".py", False)):
            if path in self._sources:
                loader: Any = self
                return importlib.util.spec_from_loader(
                    name, loader, origin=path, is_package=is_package
                )
        return None

    def create_module(self, _: ModuleSpec) -> None:
        """Leave that to Python."""

    def exec_module(self, module: ModuleType) -> None:
        path = str(module.__spec__ and module.__spec__.origin)
        exec(compile(self._sources[path], path, "exec"), module.__dict__)  # noqa: S102


if __name__ == "__main__":
    signal.alarm(ARRIVAL_LIMIT_S)
    sys.meta_path.insert(0, _SentModules(json.loads(sys.stdin.buffer.readline().decode())))
    importlib.import_module("vault.importer.main").main()
