"""Holds the ports of a replica by type, so that the core needs no field for each feature's."""

from __future__ import annotations

from typing import Any, TypeVar, cast

Port = TypeVar("Port")


class Ports:
    """Maps a class or protocol to its implementation: ``context.ports[LedgerReader]``."""

    def __init__(self, *others: Ports) -> None:
        """Start with the entries of ``others``; a later one overrides an earlier one."""
        self._by_type: dict[type[Any], object] = {}
        for other in others:
            self._by_type |= other._by_type

    def __getitem__(self, kind: type[Port]) -> Port:
        return cast(Port, self._by_type[kind])

    def __setitem__(self, kind: type[Port], implementation: Port) -> None:
        self._by_type[kind] = implementation
