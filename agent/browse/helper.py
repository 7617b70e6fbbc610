"""Follows one helper guest: its boot, the requests on its ports, and its end.

The guest may be controlled by a crafted file system. The agent only reads where its answers
end; a helper that breaks the protocol or stalls is ended.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Sequence

import msgspec

from agent.guest.console_streams import IDLE_TIMEOUT_S, ConsoleChannel, DialConsole
from agent.hypervisor.consoles import ConsoleEnd
from shared.backup_files import frames
from shared.backup_files.names import escaped
from shared.errors import Disconnected, HypervisorError, StateConflict
from shared.messages.browse_orders import IDLE_LIMIT_S, AskHelper
from shared.messages.consoles import ConsoleData, ConsoleHello
from shared.runtime.tasks import until_one_ends
from shared.runtime.timeouts import TIMEOUT_FACTOR

# For a boot, the replay of a large journal, or a large directory from a slow vault.
SILENCE_LIMIT_S = 180.0 * TIMEOUT_FACTOR
# The request for which a helper was started has this long to arrive before another takes its place.
FIRST_REQUEST_S = 5.0 * TIMEOUT_FACTOR
# One port stays free for listings.
DOWNLOADS_MAX = frames.PORTS - 1
REQUESTS_MAX = 16
DETAIL_CHARS_MAX = 300

_CRASHED = "the helper has crashed: a file system in the backup may be damaged"
_IO_ERROR = "the helper could not read the backup from its vault"
_BUSY = frames.json_frame(frames.END, {"code": frames.BUSY})


class _End(msgspec.Struct):
    code: str = ""
    detail: str = ""


class _Decoder(frames.Decoder):
    """Keeps the end, since a replica that has it may leave before its sending returns."""

    end = _End()


class Helper:
    """``is_ready`` while it takes requests."""

    def __init__(self, dial: DialConsole) -> None:
        self.is_ready = False
        self._dial = dial
        self._loop = asyncio.get_running_loop()
        self._free: asyncio.Queue[ConsoleEnd] = asyncio.Queue()
        # Each with whether it is a download.
        self._requests: dict[asyncio.Task[None], bool] = {}
        self._used_s = self._reserved_until_s = 0.0
        self._failure: asyncio.Future[str] = self._loop.create_future()

    @property
    def is_idle(self) -> bool:
        is_reserved = self._loop.time() < self._reserved_until_s
        return self.is_ready and not self._requests and not is_reserved

    async def serve(self, ports: Sequence[ConsoleEnd]) -> None:
        """Take requests until none has come for long. Raises HypervisorError."""
        for port in ports:
            if (greeting := await _read_answer(port, _Decoder(), _drop)).code:
                detail = greeting.detail.encode("latin-1", "replace")[:DETAIL_CHARS_MAX]
                raise HypervisorError(escaped(detail) or _IO_ERROR)
            self._free.put_nowait(port)
        self._used_s = self._loop.time()
        self.is_ready, self._reserved_until_s = True, self._used_s + FIRST_REQUEST_S
        try:
            # A wait for a rounding error would not advance a virtual clock.
            while (left_s := self._idle_left_s()) > 0.001:
                if (await asyncio.wait([self._failure], timeout=left_s))[0]:
                    raise HypervisorError(self._failure.result())
        finally:
            self.is_ready = False
            for request in self._requests:
                request.cancel()
            await asyncio.gather(*self._requests, return_exceptions=True)

    def ask(self, order: AskHelper) -> None:
        """Begin to answer a request. Raises StateConflict if too many wait; a replica retries."""
        if len(self._requests) >= REQUESTS_MAX:
            raise StateConflict(f"{REQUESTS_MAX} requests wait for this backup: try again later")
        is_refused = order.is_download and sum(self._requests.values()) >= DOWNLOADS_MAX
        task = asyncio.create_task(self._answer(order, is_refused=is_refused))
        self._requests[task], self._reserved_until_s = order.is_download and not is_refused, 0.0
        task.add_done_callback(self._forget)

    def _idle_left_s(self) -> float:
        return IDLE_LIMIT_S - (0 if self._requests else self._loop.time() - self._used_s)

    def _forget(self, task: asyncio.Task[None]) -> None:
        del self._requests[task]
        self._used_s = self._loop.time()
        if not task.cancelled() and (error := task.exception()) and not self._failure.done():
            self._failure.set_result(str(error))

    async def _answer(self, order: AskHelper, *, is_refused: bool) -> None:
        """Raises HypervisorError if the helper is of no further use."""
        try:
            channel = await self._dial(order.address)
        except Disconnected:
            return
        try:
            await channel.send(ConsoleHello(token=order.token))
            if is_refused:
                await channel.send(ConsoleData(data=_BUSY))
                await _await_end(channel)
                return
            port = await self._free.get()
            await port.write(order.request + b"\n")
            if (await _forward(port, channel)).code == frames.IO_ERROR:
                raise HypervisorError(_IO_ERROR)
            self._free.put_nowait(port)
        except Disconnected:
            pass
        finally:
            await channel.close()


async def _forward(port: ConsoleEnd, channel: ConsoleChannel) -> _End:
    """Pass an answer to a replica. If that leaves first, cancel the request and drop the rest."""
    decoder = _Decoder()

    async def send() -> None:
        await _read_answer(port, decoder, lambda data: channel.send(ConsoleData(data=data)))
        # gRPC drops unsent data when a stream ends, so the replica ends it.
        await asyncio.Event().wait()

    with contextlib.suppress(Disconnected, TimeoutError):
        await until_one_ends(send(), _await_end(channel))
    if decoder.has_ended:
        return decoder.end
    await port.write(frames.CANCEL)
    try:
        async with asyncio.timeout(SILENCE_LIMIT_S):
            return await _read_answer(port, decoder, _drop)
    except TimeoutError:
        raise HypervisorError("the helper has ignored a cancellation") from None


async def _await_end(channel: ConsoleChannel) -> None:
    """Return once a replica has ended its stream, or is silent."""
    with contextlib.suppress(Disconnected, TimeoutError):
        while True:
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                await channel.receive()


async def _read_answer(
    port: ConsoleEnd, decoder: _Decoder, take: Callable[[bytes], Awaitable[None]]
) -> _End:
    """Read up to the end of an answer. Raises HypervisorError, and what ``take`` raises."""
    unsent: list[bytes] = []
    unsent_bytes = 0
    while not decoder.has_ended:
        has_only_data = True
        try:
            async with asyncio.timeout(SILENCE_LIMIT_S):
                piece = await port.read()
            for kind, payload in decoder.feed(piece):
                if kind == frames.END:
                    decoder.end = msgspec.json.decode(payload, type=_End)
                has_only_data &= kind == frames.DATA
        except TimeoutError:
            raise HypervisorError(f"the helper was silent for {SILENCE_LIMIT_S:.0f} s") from None
        except (ValueError, RecursionError):
            piece = b""
        if not piece:
            raise HypervisorError(_CRASHED)
        unsent.append(piece)
        unsent_bytes += len(piece)
        # A frame arrives in many pieces, and a message for each would take most of the CPU time.
        is_short = unsent_bytes < frames.PAYLOAD_BYTES_MAX
        if not (has_only_data and decoder.is_within_data and is_short):
            await take(b"".join(unsent))
            unsent, unsent_bytes = [], 0
    return decoder.end


async def _drop(_: bytes) -> None:
    await asyncio.sleep(0)
