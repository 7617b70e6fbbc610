"""Applies a changed configuration to a running daemon (SIGHUP).

The file is read as at a start: a faulty one changes nothing, and is logged. Settings that cannot
change at run time keep their values, and are logged, too.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from typing import Generic, TypeVar

from msgspec import Struct
from msgspec.structs import fields, replace

from shared.errors import ConfigInvalid

log = logging.getLogger("shared.reload")

C = TypeVar("C", bound=Struct)


class Reload(Generic[C]):
    def __init__(
        self, running: C, load: Callable[[], C], changeable: Mapping[str, Callable[[C], None]]
    ) -> None:
        """``changeable``: for each setting that may change at run time, the function that applies
        it.
        """
        self._running = running
        self._load = load
        self._changeable = changeable

    def __call__(self) -> None:
        """Read the configuration again, and apply its changes."""
        try:
            new = self._load()
        except ConfigInvalid as error:
            log.error("the configuration was not reloaded, and the old one stays in use: %s", error)
            return
        names = [entry.name for entry in fields(type(new))]
        changed = [name for name in names if getattr(new, name) != getattr(self._running, name)]
        fixed = [name for name in changed if name not in self._changeable]
        for name in changed:
            if name in self._changeable:
                self._changeable[name](new)
                self._running = replace(self._running, **{name: getattr(new, name)})
                log.info("the new value of %s is in use", name)
        if fixed:
            log.warning(
                "%s cannot change at run time: restart the daemon to apply it",
                ", ".join(sorted(fixed)),
            )
