"""Finds OVN's programs on this machine, and makes database files with them."""

from __future__ import annotations

import asyncio
import logging
import re
import shutil
from asyncio.subprocess import DEVNULL, PIPE
from pathlib import Path

from controlplane.features.ovn.ovsdb import CALL_LIMIT_S
from controlplane.features.ovn.port import NOT_INSTALLED
from shared.errors import Unavailable

log = logging.getLogger("controlplane.ovn.programs")

# Where Debian's package ovn-central and its dependencies install them.
SEARCH_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
SCHEMAS = Path("/usr/share/ovn")

NORTH_SCHEMA, SOUTH_SCHEMA = "ovn-nb.ovsschema", "ovn-sb.ovsschema"
_NEEDED = ("ovn-northd", "ovsdb-server", "ovsdb-tool")


class Programs:
    """Locates programs on every call, so that OVN can be installed beside a running replica.

    Calls raise Unavailable.
    """

    def __init__(self, search_path: str = SEARCH_PATH, schemas: Path = SCHEMAS) -> None:
        self._search_path = search_path
        self._schemas = schemas
        self._releases: dict[tuple[int, int], str] = {}  # by inode and date of ovn-northd

    def path(self, program: str) -> str:
        if (found := shutil.which(program, path=self._search_path)) is None:
            raise Unavailable(NOT_INSTALLED)
        return found

    def schema(self, name: str) -> Path:
        return self._schemas / name

    async def release(self) -> str:
        """Return the installed release; empty if none is."""
        if (version := self._installed_file()) is None:
            return ""
        if version not in self._releases:
            output = await self._run("ovn-northd", "--version")
            if (found := re.match(r"ovn-northd (\d\S*)", output)) is None:
                raise Unavailable(f"ovn-northd reported no version: {output[:80]!r}")
            self._releases = {version: found[1]}
        return self._releases[version]

    async def create(self, file: Path, schema: Path) -> None:
        """Make an empty database, in place of the one that is there."""
        await asyncio.to_thread(file.unlink, missing_ok=True)
        await self._run("ovsdb-tool", "create", file, schema)

    async def convert(self, file: Path, schema: Path) -> None:
        """Give a database a schema, unless it has that."""
        arguments = (file, schema)
        if (await self._run("ovsdb-tool", "needs-conversion", *arguments)).strip() != "no":
            await self._run("ovsdb-tool", "convert", *arguments)
            log.info("converted OVN's database", extra={"file": file, "schema": schema})

    def _installed_file(self) -> tuple[int, int] | None:
        try:
            northd, *_ = (Path(self.path(program)).stat() for program in _NEEDED)
        except (Unavailable, FileNotFoundError):
            return None
        return northd.st_ino, northd.st_mtime_ns

    async def _run(self, program: str, *arguments: str | Path) -> str:
        try:
            process = await asyncio.create_subprocess_exec(
                self.path(program), *arguments, stdin=DEVNULL, stdout=PIPE, stderr=PIPE, env={}
            )
        except OSError as error:
            raise Unavailable(f"{program} cannot be started: {error}") from error
        try:
            async with asyncio.timeout(CALL_LIMIT_S):
                output, errors = await process.communicate()
        except TimeoutError:
            raise Unavailable(f"{program} did not finish within {CALL_LIMIT_S:g} s") from None
        finally:
            if process.returncode is None:
                process.kill()
                await process.communicate()
        if process.returncode:
            last = errors.decode(errors="replace").strip().rpartition("\n")[2]
            raise Unavailable(f"{program} ended with status {process.returncode}: {last}")
        return output.decode(errors="replace")
