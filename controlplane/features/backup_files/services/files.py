"""Lists and downloads the files of a backup."""

from __future__ import annotations

import asyncio
import stat
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from datetime import UTC, datetime

from controlplane.features.backup_files.answers import Answer, Entry, FileSystem, Part, as_text
from controlplane.features.backup_files.contents import Archive, FileContent, entry_time
from controlplane.features.backup_files.errors import FilesUnreadable, HelperFailed
from controlplane.features.backup_files.schemas import (
    BackupFilesView,
    BackupFileSystemView,
    BackupFileView,
    FileContentQuery,
    FileListQuery,
    FileType,
)
from controlplane.features.backup_files.services.helpers import Wanted, ask_helper, find_path
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.schemas.downloads import Attachment
from controlplane.services.scope import needs
from shared.backup_files.names import escaped, unescaped
from shared.errors import FieldError, ValidationFailed

# Small files are sent together.
PIECE_BYTES_MIN = 64 * 1024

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


@needs(Permission.VMS_EXPORT)
async def list_files(
    context: Context, principal: Principal, reference: str, query: FileListQuery
) -> BackupFilesView:
    """List a backup's file systems, or a directory. The first request starts a helper guest; repeat
    it while the answer is ``helper_starting``.

    Raises NotFound, PathNotFound, FilesUnreadable, HelperFailed, HelperStarting, StateConflict.
    """
    wanted = await find_path(context, principal, reference, query.path)
    backup, path = wanted.backup, wanted.path()
    after, limit = unescaped(query.cursor).decode("latin-1"), query.limit + 1
    answer = Answer(len(backup.disks), entries_max=limit + 1)
    parts = [
        it async for it in ask_helper(context, principal, wanted, answer, after=after, limit=limit)
    ]
    file_systems = [part for part in parts if isinstance(part, FileSystem)]
    files = [_view(part, path) for part in parts if isinstance(part, Entry)]
    has_ntfs = any(found.kind == "ntfs" for found in file_systems)
    notes = {_NTFS_NOTE: has_ntfs and not backup.quiesced, _MANY_MOMENTS_NOTE: backup.many_moments}
    return BackupFilesView(
        path=path,
        file_systems=tuple(
            BackupFileSystemView(
                path=f"/{backup.disks[found.disk]}/{found.name}",
                type=as_text(found.kind),
                label=as_text(found.label),
                size_bytes=found.size,
                reason=as_text(found.reason),
            )
            for found in file_systems
        ),
        entry=files[0] if files else None,
        items=tuple(files[1:limit]),
        next_cursor=files[-2].name if len(files) > limit else None,
        notes=tuple(note for note, applies in notes.items() if applies),
    )


@needs(Permission.VMS_EXPORT)
async def download_files(
    context: Context, principal: Principal, reference: str, query: FileContentQuery
) -> Attachment:
    """Download a file, or a directory as a tar archive. After an error, the response is cut off.

    Raises what ``list_files`` raises.
    """
    wanted = await find_path(context, principal, reference, query.path)
    if len(wanted.names) < 2:
        message = "must begin with a disk and a file system, such as /root/2: list / to see them"
        raise ValidationFailed((FieldError("/path", "bad_format", message),))
    name = wanted.names[-1] if len(wanted.names) > 2 else b"-".join(wanted.names)
    top: list[Entry] = []
    pieces = _content(context, principal, wanted, name, top)
    await anext(pieces)
    if stat.S_ISDIR(top[0].mode):
        return Attachment(name=f"{escaped(name)}.tar", size_bytes=None, pieces=pieces)
    return Attachment(name=escaped(name), size_bytes=top[0].size, pieces=pieces)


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
