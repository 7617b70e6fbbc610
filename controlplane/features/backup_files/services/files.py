"""Lists and downloads the files of a backup."""

from __future__ import annotations

import asyncio
import stat
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import aclosing, asynccontextmanager
from datetime import UTC, datetime

from controlplane.features.backup_files.answers import Answer, Entry, FileSystem, Part, as_text
from controlplane.features.backup_files.contents import Archive, FileContent, entry_time
from controlplane.features.backup_files.errors import FilesUnreadable, HelperFailed, PathNotFound
from controlplane.features.backup_files.schemas import (
    BackupFilesView,
    BackupFileSystemView,
    BackupFileView,
    FileContentQuery,
    FileListQuery,
    FileType,
)
from controlplane.features.backup_files.services.helpers import (
    Wanted,
    ask_helper,
    check_unencrypted,
    find_path,
)
from controlplane.services.authentication import still_holds
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.schemas.downloads import Attachment
from controlplane.services.scope import needs
from shared.backup_files.names import escaped, unescaped
from shared.errors import Conflict, FieldError, Forbidden, ValidationFailed
from shared.messages.backup_orders import STALL_LIMIT_S

# Small files are sent together.
PIECE_BYTES_MIN = 64 * 1024
# A page with very long names ends before its limit.
PAGE_CHARS_MAX = 1024 * 1024
# More than its two helpers serve at once, and a quarter of what a replica streams.
TENANT_DOWNLOADS_MAX = 8
RIGHTS_PERIOD_S = 1.0

_TYPES = {
    stat.S_IFREG: FileType.FILE,
    stat.S_IFDIR: FileType.DIRECTORY,
    stat.S_IFLNK: FileType.SYMLINK,
}
_NTFS_NOTE = (
    "the guest was not quiesced, and the journal of NTFS is not replayed: files that had changed "
    "just before the backup may be missing or old"
)
_MANY_MOMENTS_NOTE = (
    "the backup was copied from a running guest at an import source, so its files may be damaged"
)


class Downloads(Counter[str]):
    """The downloads in progress on this replica, by tenant."""


class _Page:
    """``files`` has the path's own entry, and then those of its directory that fit."""

    def __init__(self, path: str, limit: int) -> None:
        self.path, self.has_more, self.has_ntfs = path, False, False
        self.file_systems: list[FileSystem] = []
        self.files: list[BackupFileView] = []
        self._limit, self._chars = limit, 0

    def add(self, part: Part) -> None:
        if isinstance(part, FileSystem):
            self.file_systems.append(part)
            self.has_ntfs |= part.kind == "ntfs"
        elif len(self.files) > self._limit or self._chars > PAGE_CHARS_MAX:
            self.has_more = True
        elif isinstance(part, Entry):
            self.files.append(view := _view(part, self.path))
            self._chars += len(view.name) + len(view.path) + len(view.target)


@needs(Permission.VMS_EXPORT)
async def list_files(
    context: Context, principal: Principal, reference: str, query: FileListQuery
) -> BackupFilesView:
    """List a backup's file systems, or a directory. The first request starts a helper guest; repeat
    it while the answer is ``helper_starting``.

    Raises NotFound, PathNotFound, FilesUnreadable, HelperFailed, HelperStarting, StateConflict.
    """
    wanted = await find_path(context, principal, reference, query.path)
    if query.check_clear:
        await check_unencrypted(context, wanted, principal.author)
    backup, page = wanted.backup, _Page(wanted.path(), query.limit)
    after, limit = unescaped(query.cursor).decode("latin-1"), query.limit + 1
    answer = Answer(len(backup.disks), entries_max=limit + 1)
    try:
        parts = ask_helper(context, principal, wanted, answer, after=after, limit=limit)
        async with _in_time(), aclosing(parts):
            async for part in parts:
                page.add(part)
                await asyncio.sleep(0)  # Escaping a long name takes milliseconds.
    except PathNotFound as error:
        if page.has_ntfs and not backup.quiesced:
            raise PathNotFound(f"{error}; {_NTFS_NOTE}") from error
        raise
    notes = {
        _NTFS_NOTE: page.has_ntfs and not backup.quiesced,
        _MANY_MOMENTS_NOTE: backup.many_moments,
    }
    return BackupFilesView(
        path=page.path,
        file_systems=tuple(
            BackupFileSystemView(
                path=f"/{backup.disks[found.disk]}/{found.name}",
                type=as_text(found.kind),
                label=as_text(found.label),
                size_bytes=found.size,
                reason=as_text(found.reason),
            )
            for found in page.file_systems
        ),
        entry=page.files[0] if page.files else None,
        items=tuple(page.files[1:]),
        next_cursor=page.files[-1].name if page.has_more else None,
        notes=tuple(note for note, applies in notes.items() if applies),
    )


@needs(Permission.VMS_EXPORT)
async def download_files(
    context: Context, principal: Principal, reference: str, query: FileContentQuery
) -> Attachment:
    """Download a file, or a directory as a tar archive. After an error, the response is cut off.

    Raises ValidationFailed, and what ``list_files`` raises.
    """
    wanted = await find_path(context, principal, reference, query.path)
    if len(wanted.names) < 2:
        message = "must begin with a disk and a file system, such as /root/2: list / to see them"
        raise ValidationFailed((FieldError("/path", "bad_format", message),))
    if not query.allow_clear:
        await check_unencrypted(context, wanted, principal.author)
    name = wanted.names[-1] if len(wanted.names) > 2 else b"-".join(wanted.names)
    top: list[Entry] = []
    pieces = _guarded(context, principal, wanted, _content(context, principal, wanted, name, top))
    await anext(pieces)
    if stat.S_ISDIR(top[0].mode):
        return Attachment(name=f"{escaped(name)}.tar", size_bytes=None, pieces=pieces)
    return Attachment(name=escaped(name), size_bytes=top[0].size, pieces=pieces)


async def _guarded(
    context: Context, principal: Principal, wanted: Wanted, content: AsyncGenerator[bytes]
) -> AsyncGenerator[bytes]:
    """Pass a download on within its limits. The zeros of a hole outlast the helper's answer."""
    downloads, loop = context.ports[Downloads], asyncio.get_running_loop()
    if downloads[wanted.series.tenant] >= TENANT_DOWNLOADS_MAX:
        raise Conflict(
            f"the tenant has {TENANT_DOWNLOADS_MAX} downloads from backups in progress, the "
            "maximum: wait for one to finish"
        )
    downloads[wanted.series.tenant] += 1
    checked_s = loop.time()
    try:
        while True:
            async with _in_time():
                piece = await anext(content, None)
            if piece is None:
                return
            if loop.time() - checked_s > RIGHTS_PERIOD_S and context.is_current():
                checked_s = loop.time()
                if not still_holds(context, principal, Permission.VMS_EXPORT):
                    raise Forbidden(f"{principal.name} may no longer read files from backups")
            yield piece
    finally:
        downloads[wanted.series.tenant] -= 1
        await content.aclose()


@asynccontextmanager
async def _in_time() -> AsyncIterator[None]:
    """A helper that sends a byte now and then must not keep its backup for days."""
    try:
        async with asyncio.timeout(STALL_LIMIT_S):
            yield
    except TimeoutError:
        raise HelperFailed(
            f"the helper has sent nothing of use for {STALL_LIMIT_S:.0f} s"
        ) from None


async def _content(
    context: Context, principal: Principal, wanted: Wanted, name: bytes, top: list[Entry]
) -> AsyncGenerator[bytes]:
    """Yield nothing once ``top`` has the path's entry, and then the content.

    The last bytes wait for the answer's end, so that a failed download never looks complete.
    """
    answer, unsent = Answer(len(wanted.backup.disks)), bytearray()

    async def collected(pieces: Iterable[bytes | memoryview]) -> AsyncGenerator[bytes]:
        for piece in filter(None, pieces):
            if len(unsent) >= PIECE_BYTES_MIN:
                yield bytes(unsent)
                unsent.clear()
                await asyncio.sleep(0)  # The zeros of a hole wait for nothing else.
            unsent.extend(piece)

    async with aclosing(ask_helper(context, principal, wanted, answer)) as parts:
        top.append(await _top(parts, wanted))
        content = Archive(name) if stat.S_ISDIR(top[0].mode) else FileContent(top[0])
        if isinstance(content, Archive):
            unsent.extend(content.member(b"", top[0]))
        yield b""
        async for part in parts:
            pieces: Iterable[bytes | memoryview] = ()
            if isinstance(part, memoryview):
                pieces = content.data(part)
            elif isinstance(part, Entry) and isinstance(content, Archive):
                pieces = (content.member(answer.path, part),)
            async for piece in collected(pieces):
                yield piece
    async for piece in collected(content.end()):
        yield piece
    yield bytes(unsent)


async def _top(parts: AsyncGenerator[Part], wanted: Wanted) -> Entry:
    async for part in parts:
        if not isinstance(part, Entry):
            continue
        if stat.S_ISREG(part.mode) or stat.S_ISDIR(part.mode):
            return part
        why = "it is a device, a socket or a pipe, and has no content"
        if stat.S_ISLNK(part.mode):
            why = f"it is a symbolic link to {as_text(part.target)}, which its file system lacks"
        raise FilesUnreadable(f"cannot download {wanted.path()}: {why}")
    raise HelperFailed("the helper's answer is empty")


def _view(entry: Entry, path: str) -> BackupFileView:
    name = escaped(entry.name.encode("latin-1"))
    return BackupFileView(
        name=name or path.rpartition("/")[2],
        path=f"{path}/{name}" if name else path,
        type=_TYPES.get(stat.S_IFMT(entry.mode), FileType.OTHER),
        size_bytes=entry.size,
        modified_at=datetime.fromtimestamp(entry_time(entry), UTC),
        mode=f"{stat.S_IMODE(entry.mode):04o}",
        uid=entry.uid,
        gid=entry.gid,
        target=escaped(entry.target.encode("latin-1")),
    )
