"""Tests the steps by which libvirt merges the file that a guest writes to."""

from __future__ import annotations

from typing import Any, cast

import libvirt
import pytest

from agent.libvirt.disks.active_merges import end_early, merge_down
from shared.errors import HypervisorError

ACTIVE, COPY = (
    libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_ACTIVE_COMMIT,
    libvirt.VIR_DOMAIN_BLOCK_JOB_TYPE_COPY,
)


class Connection:
    def getLibVersion(self) -> int:
        return 9_000_000


class Domain:
    """A running domain as libvirt shows it while a disk's files are merged."""

    def __init__(self, job: int | None = None, *, ready: bool = False) -> None:
        self.job, self.ready, self.connection = job, ready, Connection()
        self.calls: list[tuple[Any, ...]] = []
        self.done = {"cur": 1, "end": 1}

    def name(self) -> str:
        return "vm-1"

    def state(self) -> list[int]:
        return [libvirt.VIR_DOMAIN_PAUSED, 1]

    def connect(self) -> Connection:
        return self.connection

    def blockJobInfo(self, target: str, flags: int) -> dict[str, int]:
        return {} if self.job is None else {"type": self.job, **self.done}

    def blockCommit(self, *arguments: Any) -> None:
        self.calls.append(arguments)

    def blockJobAbort(self, *arguments: Any) -> None:
        self.calls.append(arguments)

    def XMLDesc(self, flags: int) -> str:
        mirror = f"<mirror job='active-commit'{' ready=' + repr('yes') if self.ready else ''}/>"
        return (
            "<domain><devices><disk><target dev='vdb'/></disk>"
            f"<disk>{mirror}<target dev='vda'/></disk></devices></domain>"
        )


def merged(domain: Any) -> list[tuple[Any, ...]]:
    merge_down(domain, "vda", "/images/root.qcow2", begins=True)
    return list(domain.calls)


def test_the_base_is_always_named() -> None:
    flags = libvirt.VIR_DOMAIN_BLOCK_COMMIT_ACTIVE | libvirt.VIR_DOMAIN_BLOCK_COMMIT_DELETE
    assert merged(Domain()) == [("vda", "/images/root.qcow2", None, 0, flags)]


def test_the_guest_changes_over_only_once_all_data_is_there() -> None:
    assert merged(Domain(ACTIVE)) == []
    pivot = libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_PIVOT
    assert merged(Domain(ACTIVE, ready=True)) == [("vda", pivot)]


def test_a_job_of_another_tool_is_left_alone() -> None:
    domain = Domain(COPY, ready=True)
    with pytest.raises(HypervisorError, match="another tool is running a job on disk vda"):
        merged(domain)
    assert domain.calls == []


def test_a_merge_that_may_miss_writes_ends_before_a_paused_guest_goes_on() -> None:
    """An agent has died while the guest stood still for it."""
    early, known = Domain(ACTIVE), Domain(ACTIVE)
    early.done = {"cur": 0, "end": 1}
    for domain in (early, known, Domain()):
        end_early(cast(Any, domain))
    assert early.calls == [("vda", libvirt.VIR_DOMAIN_BLOCK_JOB_ABORT_ASYNC)]
    assert known.calls == []


def test_a_merge_that_has_ended_early_does_not_begin_again_by_itself() -> None:
    domain = Domain()
    with pytest.raises(HypervisorError, match="ended early"):
        merge_down(cast(Any, domain), "vda", "/images/root.qcow2", begins=False)
    assert domain.calls == []
