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
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from controlplane import commands
from controlplane.commands.transaction import Command

FEATURES_PACKAGE = "controlplane.features"


def _places() -> Iterator[str]:
    """Yield the modules and packages that define commands."""
    yield commands.__name__
    features = importlib.import_module(FEATURES_PACKAGE)
    for feature in pkgutil.iter_modules(features.__path__, f"{FEATURES_PACKAGE}."):
        if feature.ispkg and importlib.util.find_spec(f"{feature.name}.commands") is not None:
            yield f"{feature.name}.commands"


def _modules_in(place: str) -> Iterator[ModuleType]:
    yield (top := importlib.import_module(place))
    for module in pkgutil.walk_packages(getattr(top, "__path__", ()), f"{place}."):
        if module.name != __name__:
            yield importlib.import_module(module.name)


def _tagged_commands() -> list[type[Struct]]:
    modules = (module for place in _places() for module in _modules_in(place))
    return [
        kind
        for module in modules
        for kind in vars(module).values()
        if isinstance(kind, type)
        and issubclass(kind, Struct)
        and kind.__module__ == module.__name__
        and kind.__struct_config__.tag is not None
        and hasattr(kind, "decide")
    ]


FORWARDABLE = tuple(_tagged_commands())

if TYPE_CHECKING:
    Forwardable = Command[Any]
else:
    # The union type for decoding a message.
    Forwardable = functools.reduce(operator.or_, FORWARDABLE)
