"""Speaks OVSDB's JSON-RPC (RFC 7047), which the control sockets of OVN's programs speak, too."""

from __future__ import annotations

import asyncio
import contextlib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from shared.errors import Unavailable
from shared.runtime.timeouts import TIMEOUT_FACTOR

Row = dict[str, Any]
Operation = dict[str, Any]
# By table and UUID: the row's "old" and "new" columns. A deleted row has no new ones.
Updates = dict[str, dict[str, dict[str, Row]]]

# With 5,000 NICs, ovn-northd answers nothing for 2 s at each change, on a machine that is idle.
CALL_LIMIT_S = 30.0 * TIMEOUT_FACTOR
NOTHING = ("set", ())

_READ_BYTES = 1 << 18
# It also ends before a string that is not complete yet. Python 3.11.2 gets ``*+`` wrong here.
_UP_TO_BRACE = re.compile(rb'[^"{}]*(?:"[^"\\]*(?:\\.[^"\\]*)*"[^"{}]*)*')
_OPEN, _QUOTE = b'{"'


class _Message(msgspec.Struct, gc=False):
    id: Any = None
    method: str = ""
    params: Any = None
    result: Any = None
    error: Any = None


_decode = msgspec.json.Decoder(_Message).decode


class MessageSplitter:
    """Finds the ends of JSON objects in a stream, which has no other framing, in linear time."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._scanned = 0
        self._depth = 0

    def feed(self, data: bytes) -> list[bytearray]:
        """Return the messages that ``data`` completes."""
        messages: list[bytearray] = []
        buffer = self._buffer
        buffer += data
        while True:
            skipped = _UP_TO_BRACE.match(buffer, self._scanned)
            assert skipped is not None, "the pattern matches an empty text"
            end = self._scanned = skipped.end()
            if end == len(buffer) or buffer[end] == _QUOTE:
                return messages
            self._depth += 1 if buffer[end] == _OPEN else -1
            self._scanned += 1
            if self._depth == 0:
                messages.append(buffer[: self._scanned])
                del buffer[: self._scanned]
                self._scanned = 0


class Connection:
    """A connection to the program or database ``name``. Calls raise Unavailable."""

    def __init__(
        self, name: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self._name = name
        self._writer = writer
        self._last_id = 0
        # An answer of None says that the connection has ended.
        self._waiting: dict[int, asyncio.Future[_Message | None]] = {}
        self._on_update: Callable[[Updates], None] = lambda _: None
        self._fault = "has closed its connection"
        self._reading = asyncio.create_task(self._read(reader))

    async def call(self, method: str, *params: object) -> Any:
        if self._reading.done():
            raise Unavailable(f"{self._name} {self._fault}")
        number = self._last_id = self._last_id + 1
        waiting = self._waiting[number] = asyncio.get_running_loop().create_future()
        self._writer.write(msgspec.json.encode({"id": number, "method": method, "params": params}))
        try:
            async with asyncio.timeout(CALL_LIMIT_S):
                answer = await waiting
        except TimeoutError:
            raise Unavailable(f"{self._name} did not respond within {CALL_LIMIT_S:g} s") from None
        finally:
            del self._waiting[number]
        if answer is None:
            raise Unavailable(f"{self._name} {self._fault}")
        if answer.error is not None:
            raise Unavailable(f"{self._name} refused {method}: {answer.error}")
        return answer.result

    async def transact(self, database: str, operations: Sequence[Operation]) -> list[Row]:
        """Do all operations or none, and return the result of each."""
        results: list[Row] = await self.call("transact", database, *operations)
        for result in results:
            if "error" in result:
                why = f"{result['error']}: {result.get('details', '')}"
                raise Unavailable(f"{self._name} refused a transaction: {why}")
        return results

    async def monitor(
        self,
        database: str,
        columns: Mapping[str, Sequence[str]],
        on_update: Callable[[Updates], None],
    ) -> None:
        """Pass on the present rows of some tables, and from then on their changes.

        The changes of a transaction on this connection are passed on before it returns.
        """
        requests = {table: {"columns": names} for table, names in columns.items()}
        early: list[Updates] = []
        self._on_update = early.append
        present = await self.call("monitor", database, None, requests)
        self._on_update = on_update
        for updates in (present, *early):
            on_update(updates)

    async def close(self) -> None:
        self._reading.cancel()
        self._writer.transport.abort()
        await asyncio.wait({self._reading})
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()
        if not self._reading.cancelled():
            self._reading.result()

    async def _read(self, reader: asyncio.StreamReader) -> None:
        splitter = MessageSplitter()
        try:
            while data := await reader.read(_READ_BYTES):
                for text in splitter.feed(data):
                    self._receive(_decode(text))
        except (OSError, msgspec.DecodeError) as error:
            self._fault = f"cannot be read: {error}"
        finally:
            for waiting in self._waiting.values():
                if not waiting.done():
                    waiting.set_result(None)

    def _receive(self, message: _Message) -> None:
        if message.method == "update":
            self._on_update(message.params[1])
        elif message.method == "echo":
            reply = {"id": message.id, "result": message.params, "error": None}
            self._writer.write(msgspec.json.encode(reply))
        elif (waiting := self._waiting.get(message.id)) is not None and not waiting.done():
            waiting.set_result(message)


def insert(table: str, uuid: str, row: Row) -> Operation:
    return {"op": "insert", "table": table, "uuid": uuid, "row": row}


def update(table: str, uuid: str, row: Row) -> Operation:
    return {"op": "update", "table": table, "where": with_uuid(uuid), "row": row}


def mutate(table: str, uuid: str, column: str, how: str, members: Sequence[object]) -> Operation:
    """Return the operation that does an ``insert`` into a set, or a ``delete`` from it."""
    mutations = ((column, how, ("set", members)),)
    return {"op": "mutate", "table": table, "where": with_uuid(uuid), "mutations": mutations}


def delete(table: str, where: Sequence[object]) -> Operation:
    return {"op": "delete", "table": table, "where": where}


def select(table: str, *columns: str) -> Operation:
    """Return the operation that reads some columns of all rows; without any, all columns."""
    return {"op": "select", "table": table, "where": ()} | ({"columns": columns} if columns else {})


def with_uuid(uuid: str) -> Sequence[object]:
    return (("_uuid", "==", ("uuid", uuid)),)


def members(value: Any) -> list[Any]:
    """Return the members of a set, which OVSDB writes as a plain value if it has just one."""
    return value[1] if type(value) is list and value[0] == "set" else [value]


def uuids(value: Any) -> list[str]:
    """Return the UUIDs in a set of references."""
    return [member[1] for member in members(value)]
