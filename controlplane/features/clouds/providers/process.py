"""Runs the calls to each account in a child process, which starts with the first call.

boto3 needs 60 MiB, and 230 ms of CPU time for a list of 300 instances. In a thread it would
compete with the event loop for the interpreter lock, and a call could not be cancelled.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import sys
from asyncio.subprocess import PIPE, Process
from pathlib import Path
from typing import Any

from msgspec import msgpack

from controlplane.features.clouds.providers import wire
from shared.errors import CloudNotAsked, CloudUnreachable, Overloaded
from shared.parts.cloud_instance import Account, CloudDisk
from shared.providers.origins import checked_origins
from shared.providers.port import (
    ArtifactState,
    CloudApi,
    Identity,
    Instance,
    NewImage,
    NewInstance,
    NewUpload,
    PowerAction,
    Resource,
    Resources,
)
from shared.providers.settings import CloudSettings
from shared.records.clouds import CLOUDS_MAX, Artifact, ArtifactKind, InstanceType

CALL_LIMIT_S = 30
# A listing has several pages.
LIST_LIMIT_S = 120
# Longer than the interval of listings, so that a cloud in use keeps its login.
IDLE_S = 300
QUEUE_MAX = 32
# Dry runs and replaced credentials have processes, too.
PROCESSES_MAX = 2 * CLOUDS_MAX
_WORKER = "controlplane.features.clouds.providers.worker"
# The child finds this very code in its working directory.
_CODE_ROOT = Path(__file__).parents[4]


class ProviderProcesses:
    """Implements ``Providers``. Raises ConfigInvalid with every error of the settings."""

    def __init__(self, settings: CloudSettings, idle_s: float = IDLE_S) -> None:
        self._origins = checked_origins(settings)
        self._ca = "" if settings.ca is None else str(settings.ca.absolute())
        self._allow_http, self._idle_s = settings.allow_http, idle_s
        self._children: dict[Account, _Child] = {}

    def api(self, account: Account) -> CloudApi:
        return _Api(self, account)

    async def call(self, account: Account, call: wire.Call) -> wire.Answer:
        if account not in self._children:
            if len(self._children) >= PROCESSES_MAX:
                raise Overloaded("too many cloud accounts are in use; try again in five minutes")
            setup = wire.Setup(account, self._origins, self._ca, self._allow_http)
            child = self._children[account] = _Child(setup)
            child.reaper = asyncio.create_task(self._end_when_idle(account, child))
        return await self._children[account].call(call)

    async def close(self) -> None:
        """End all processes now; otherwise they end with the event loop."""
        for reaper in [child.reaper for child in self._children.values()]:
            reaper.cancel()
            await asyncio.wait({reaper})

    async def _end_when_idle(self, account: Account, child: _Child) -> None:
        try:
            while child.callers or child.was_used:
                child.was_used = False
                await asyncio.sleep(self._idle_s)
        finally:
            del self._children[account]
            await child.end()


class _Child:
    """Runs one call at a time; starts the process again after it has ended."""

    reaper: asyncio.Task[None]

    def __init__(self, setup: wire.Setup) -> None:
        self._setup = setup
        self._process: Process | None = None
        self._lock = asyncio.Lock()
        self.callers, self.was_used = 0, True

    async def call(self, call: wire.Call) -> wire.Answer:
        if self.callers >= QUEUE_MAX:
            raise Overloaded("too many calls are waiting for this cloud; try again later")
        self.callers += 1
        try:
            async with self._lock:
                return await self._exchange(await self._started(), call)
        finally:
            self.callers -= 1
            self.was_used = True

    async def end(self) -> None:
        process, self._process = self._process, None
        if process is not None:
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            # Reads to the end, since `wait` does not return while a full pipe is open.
            await process.communicate()

    async def _started(self) -> Process:
        if self._process is None or self._process.returncode is not None:
            # It gets nothing else of the environment, which boto3 would read.
            env = {"PYTHONPATH": os.pathsep.join(map(os.path.abspath, sys.path))}
            try:
                self._process = await asyncio.create_subprocess_exec(
                    sys.executable, "-m", _WORKER, stdin=PIPE, stdout=PIPE, env=env, cwd=_CODE_ROOT
                )
            except OSError as error:
                raise CloudNotAsked(f"cannot start the process for a cloud: {error}") from error
            assert self._process.stdin is not None
            self._process.stdin.write(wire.framed(self._setup))
        return self._process

    async def _exchange(self, process: Process, call: wire.Call) -> wire.Answer:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            async with asyncio.timeout(call.limit_s):
                process.stdin.write(wire.framed(call))
                length = int.from_bytes(await process.stdout.readexactly(wire.LENGTH_BYTES))
                return msgpack.decode(await process.stdout.readexactly(length), type=wire.Answer)
        except BaseException as error:
            await self.end()
            if isinstance(error, TimeoutError):
                raise CloudUnreachable(f"no answer within {call.limit_s:g} seconds") from None
            if isinstance(error, OSError | EOFError):
                raise CloudUnreachable("the process that calls the provider has ended") from None
            raise


class _Api:
    """Implements ``CloudApi``."""

    def __init__(self, processes: ProviderProcesses, account: Account) -> None:
        self._processes, self._account = processes, account

    async def identify(self) -> Identity:
        return msgpack.decode(await self._call("identify"), type=Identity)

    async def instances(self) -> tuple[Instance, ...]:
        return msgpack.decode(await self._call("instances"), type=tuple[Instance, ...])

    async def instance(self, instance_id: str) -> Instance | None:
        found: Instance | None
        found = msgpack.decode(await self._call("instance", instance_id), type=Instance | None)
        return found

    async def resources(self) -> Resources:
        return msgpack.decode(await self._call("resources"), type=Resources)

    async def disk(self, disk_id: str) -> Resource | None:
        found: Resource | None
        found = msgpack.decode(await self._call("disk", disk_id), type=Resource | None)
        return found

    async def types(self, names: tuple[str, ...]) -> tuple[InstanceType, ...]:
        return msgpack.decode(await self._call("types", names), type=tuple[InstanceType, ...])

    async def image_disks(self, image: str) -> tuple[CloudDisk, ...]:
        return msgpack.decode(await self._call("image_disks", image), type=tuple[CloudDisk, ...])

    async def create(self, new: NewInstance) -> str:
        return msgpack.decode(await self._call("create", new), type=str)

    async def power(
        self, instance_id: str, action: PowerAction, send_by_s: float = math.inf
    ) -> None:
        await self._call("power", instance_id, action, send_by_s)

    async def set_tag(self, instance_id: str, tag: str | None) -> None:
        await self._call("set_tag", instance_id, tag)

    async def delete(self, instance_id: str) -> None:
        await self._call("delete", instance_id)

    async def delete_disk(self, disk_id: str) -> None:
        await self._call("delete_disk", disk_id)

    async def serial_log(self, instance_id: str) -> bytes:
        return msgpack.decode(await self._call("serial_log", instance_id), type=bytes)

    async def upload_obstacles(self, type_name: str, uefi: bool) -> tuple[str, ...]:
        answer = await self._call("upload_obstacles", type_name, uefi)
        return msgpack.decode(answer, type=tuple[str, ...])

    async def snapshot_disks(self, instance_id: str, tag: str) -> tuple[Artifact, ...]:
        answer = await self._call("snapshot_disks", instance_id, tag)
        return msgpack.decode(answer, type=tuple[Artifact, ...])

    async def begin_upload(self, new: NewUpload) -> Artifact:
        return msgpack.decode(await self._call("begin_upload", new), type=Artifact)

    async def register_image(self, new: NewImage) -> Artifact:
        return msgpack.decode(await self._call("register_image", new), type=Artifact)

    async def artifact(self, kind: ArtifactKind, artifact_id: str) -> ArtifactState | None:
        answer = await self._call("artifact", kind, artifact_id)
        found: ArtifactState | None = msgpack.decode(answer, type=ArtifactState | None)
        return found

    async def delete_artifact(self, kind: ArtifactKind, artifact_id: str) -> None:
        await self._call("delete_artifact", kind, artifact_id)

    async def _call(self, method: str, *arguments: object) -> Any:
        limit_s = LIST_LIMIT_S if method in ("instances", "resources") else CALL_LIMIT_S
        call = wire.Call(method, wire.raw(arguments), limit_s)
        answer = await self._processes.call(self._account, call)
        if answer.error:
            raise wire.ERRORS[answer.error](msgpack.decode(answer.value, type=str))
        return answer.value
