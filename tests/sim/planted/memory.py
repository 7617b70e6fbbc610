"""Planted bugs of snapshots with memory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import AsyncMock, patch

from msgspec.structs import replace

from agent.fence import Fence
from controlplane.commands.vm import reports
from shared.messages.protocol import VmReport
from shared.model import AttemptState, Vm


@contextmanager
def memory_is_loaded_twice() -> Iterator[None]:
    """Neither the record nor the fence notes that a guest has run, so a restart resumes again."""

    def give_back(vm: Vm, report: VmReport) -> Vm:
        resume, attempt = vm.status.resume, vm.status.attempt
        if resume is None or attempt is None or attempt.state is not AttemptState.ENDED:
            return vm
        return replace(vm, status=replace(vm.status, resume=replace(resume, generation=0)))

    with (
        patch.object(reports, "observe_resume", give_back),
        patch.object(Fence, "use_memory", AsyncMock()),
    ):
        yield
