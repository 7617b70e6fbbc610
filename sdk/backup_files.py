"""Reads a file or a directory from a backup, and checks that all of it has arrived."""

from __future__ import annotations

from collections.abc import Generator, Iterator

from .errors import UnexpectedResponse, Unreachable
from .replicas import DISKS_IDLE_TIMEOUT_S
from .transport import Transport
from .views.backup_files import BackupFileView

_BLOCK = 512
_EXTENDED_BYTES_MAX = 1024 * 1024


def read_file(
    transport: Transport,
    route: str,
    path: str,
    entry: BackupFileView | None,
    tenant: str | None = None,
    *,
    allow_clear: bool | None = None,
) -> Generator[bytes, None, None]:
    """Yield the content of ``path``, whose listing has ``entry``.

    The entry says what must arrive: a proxy may change the headers, and end a cut response like a
    whole one. Raises Unreachable for a cut download, UnexpectedResponse for a damaged one.
    """
    query = [("path", path), *([("allow_clear", "true")] if allow_clear else [])]
    with transport.download(
        route, query, tenant=tenant, base="", timeout_s=DISKS_IDLE_TIMEOUT_S
    ) as stream:
        archive = _Archive(pieces := stream.pieces())
        try:
            if entry is not None:
                is_tar = entry.type == "directory"
                pieces = archive.checked() if is_tar else _sized(pieces, entry.size_bytes)
            yield from pieces
        except (EOFError, Unreachable) as error:
            place = f"; it ended at or after {_escaped(archive.name)}" if archive.name else ""
            raise Unreachable(
                f"the download of {path} is incomplete: {getattr(error, 'message', error)}{place}",
                "try again; if it ends at the same place, a file there is unreadable (some need "
                "Windows), or the backup is damaged: verify it",
            ) from error
        except ValueError as error:
            raise UnexpectedResponse(f"the download of {path} is damaged: {error}") from error


def _escaped(name: bytes) -> str:
    """Return a name as the API writes it in paths."""
    return "".join(
        char if char.isprintable() else "\\x" + raw.hex(" ").replace(" ", "\\x")
        for char in name.decode(errors="surrogateescape").replace("\\", "\\\\")
        for raw in [char.encode(errors="surrogateescape")]
    )


def _sized(pieces: Iterator[bytes], missing: int) -> Iterator[bytes]:
    for piece in pieces:
        if (missing := missing - len(piece)) < 0:
            raise ValueError("it is larger than the file")
        yield piece
    if missing:
        raise EOFError(f"{missing} bytes are missing")


class _Archive:
    """Passes a tar archive on, and follows its headers up to the two blocks that end it."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces, self._piece, self._position = pieces, b"", 0
        self.name = b""  # of the last member that has begun

    def checked(self) -> Iterator[bytes]:
        """Raises EOFError, ValueError."""
        extended: dict[bytes, bytes] = {}
        while any(header := (yield from self._take(_BLOCK))):
            # GNU's format writes a size of 8 GiB or more in binary, and pax in a header of its own.
            size = (
                int.from_bytes(header[125:136]) if header[124] == 0x80 else int(header[124:135], 8)
            )
            if header[257:262] != b"ustar" or size < 0:
                raise ValueError("it is not a tar archive")
            if (kind := header[156:157]) in b"xLK" and size <= _EXTENDED_BYTES_MAX:
                data = yield from self._take(size)  # GNU's L is a long name, K a link's target
                extended |= _pax_records(data) if kind == b"x" else {kind: data}
            else:
                names = (*map(extended.get, (b"GNU.sparse.name", b"path", b"L")), header[:100])
                self.name = next(filter(None, names)).partition(b"\0")[0]
                # The data of a sparse member, with its map, has this size too.
                size, extended = int(extended.get(b"size", size)), {}
                self._position += size
            self._position += -size % _BLOCK
        if any((yield from self._take(_BLOCK))):
            raise ValueError("the archive continues after an empty block")
        yield from self._pieces

    def _take(self, count: int) -> Generator[bytes, None, bytes]:
        """Return the bytes at the position, which may be in a later piece; yield each new piece."""
        taken = b""
        while True:
            part = self._piece[self._position : self._position + count - len(taken)]
            taken, self._position = taken + part, self._position + len(part)
            if len(taken) == count:
                return taken
            self._position -= len(self._piece)
            self._piece = next(self._pieces, b"")
            if not self._piece:
                raise EOFError("the archive has no end")
            yield self._piece


def _pax_records(records: bytes) -> dict[bytes, bytes]:
    """Return the size and the names among an extended header's ``LENGTH KEY=VALUE`` lines."""
    found = {}
    while records:
        length = int(records.partition(b" ")[0])
        key, equals, value = records[:length].partition(b" ")[2].partition(b"=")
        if length <= 0 or not equals or (key == b"size" and int(value) < 0):
            raise ValueError("an extended header is not valid")
        if key in (b"size", b"path", b"GNU.sparse.name"):
            found[key] = value.removesuffix(b"\n")
        records = records[length:]
    return found
