"""Holds the ports of a replica by type, so that the core needs no field for each feature's."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, cast

Port = TypeVar("Port")


class Ports:
    """Maps a class or protocol to its implementation: ``context.ports[LedgerReader]``.

    ``find`` is asked for a port that is missing, and raises KeyError if there is none.
    """

    def __init__(self, *others: Ports, find: Callable[[type[Any]], object] | None = None) -> None:
        """Start with the entries of ``others``; a later one overrides an earlier one."""
        self.find = find
        self._by_type: dict[type[Any], object] = {}
        for other in others:
            self._by_type |= other._by_type

    def __getitem__(self, kind: type[Port]) -> Port:
        if self.find is not None and kind not in self._by_type:
            return cast(Port, self.find(kind))
        return cast(Port, self._by_type[kind])

    def __setitem__(self, kind: type[Port], implementation: Port) -> None:
        self._by_type[kind] = implementation

    def add_missing(self, other: Ports) -> None:
        self._by_type = other._by_type | self._by_type
