"""Collects the commands that one replica may forward to the leader: those with a tag.

Clients' requests become such commands. The tag is the command's name on the wire; a command without
one never leaves its process. All modules below this package, and the ``commands`` of each
feature, are searched: a new command needs no entry here.
"""

from __future__ import annotations

import functools
import importlib
import importlib.util
import operator
import pkgutil
from collections.abc import Iterator
from types import ModuleType
from typing import Any

from msgspec import Struct

from controlplane import commands
from controlplane.commands.transaction import Command
from shared.errors import RecordUnreadable

FEATURES_PACKAGE = "controlplane.features"


def feature_of(command: Command[Any]) -> str:
    """Return the feature that defines a command; empty for the core."""
    module = type(command).__module__
    return module.split(".")[2] if module.startswith(f"{FEATURES_PACKAGE}.") else ""


@functools.cache
def forwardable(feature: str | None) -> Any:
    """Return the union of the commands of a feature or the core, or with None of all of them.

    Imports only these. Raises RecordUnreadable.
    """
    places = [place for name, place in _places() if feature in (name, None)]
    modules = (module for place in places for module in _modules_in(place))
    kinds = [kind for module in modules for kind in _tagged(module)]
    if not kinds:
        raise RecordUnreadable(f"this release has no commands of the feature {feature!r}")
    return functools.reduce(operator.or_, kinds)


def _places() -> Iterator[tuple[str, str]]:
    """Yield the modules and packages that define commands, each with its feature."""
    yield "", commands.__name__
    for feature in pkgutil.iter_modules(importlib.import_module(FEATURES_PACKAGE).__path__):
        place = f"{FEATURES_PACKAGE}.{feature.name}.commands"
        if feature.ispkg and importlib.util.find_spec(place) is not None:
            yield feature.name, place


def _modules_in(place: str) -> Iterator[ModuleType]:
    yield (top := importlib.import_module(place))
    for module in pkgutil.walk_packages(getattr(top, "__path__", ()), f"{place}."):
        if module.name != __name__:
            yield importlib.import_module(module.name)


def _tagged(module: ModuleType) -> list[type[Struct]]:
    return [
        kind
        for kind in vars(module).values()
        if isinstance(kind, type)
        and issubclass(kind, Struct)
        and kind.__module__ == module.__name__
        and kind.__struct_config__.tag is not None
        and hasattr(kind, "decide")
    ]
