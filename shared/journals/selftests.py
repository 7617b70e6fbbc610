"""Defines the journal of a self-test: its test cases, their checks, and the results."""

from __future__ import annotations

from datetime import datetime

from msgspec import Struct

from shared.text.open_enum import OpenEnum

SELFTEST = "cluster.selftest"
# The name of a test VM's only disk.
TEST_DISK = "selftest"


class CheckKind(OpenEnum):
    """The checks of a test case, in their order."""

    START = "start"
    CONSOLE = "console"
    SNAPSHOT = "snapshot"
    MERGE = "merge"
    BACKUP = "backup"
    MOVE_DISK = "move-disk"
    MOVE_BACK = "move-back"
    MIGRATE = "migrate"
    RESTORE = "restore"
    DELETE = "delete"
    UNKNOWN = "unknown"


class CheckState(OpenEnum):
    """SKIPPED: the check was not made, which proves nothing."""

    PENDING = "pending"
    PASSED = "passed"
    FAILED = "failed"
    SKIPPED = "skipped"
    UNKNOWN = "unknown"


class SelftestCheck(Struct, frozen=True, kw_only=True, gc=False):
    """``destination`` names the pool, node or backup target that the check uses. ``operation`` is
    the id of the operation that it has started. ``detail`` says why it failed or was skipped,
    or what a passed one has left unchecked.
    """

    kind: CheckKind
    destination: str = ""
    state: CheckState = CheckState.PENDING
    operation: str = ""
    duration_s: float | None = None
    code: str = ""
    detail: str = ""


class SelftestCase(Struct, frozen=True, kw_only=True, gc=False):
    """The checks of one pool on one node, both by name.

    ``vm``, ``backup`` and ``restored_vm`` are the ids of what the checks have created.
    """

    node: str
    pool: str
    checks: tuple[SelftestCheck, ...]
    vm: str = ""
    backup: str = ""
    restored_vm: str = ""


class SelftestNode(Struct, frozen=True, kw_only=True, gc=False):
    """A node's hardware and software at the start of a self-test, for bug reports."""

    name: str
    virtualization: str
    cpu: str
    agent: str
    libvirt: str
    qemu: str
    kernel: str


class SelftestJournal(Struct, frozen=True, kw_only=True, tag="selftest", gc=False):
    """``image`` is the id of the test guest's image, and ``tenant`` owns it and the VMs.

    The first pending check is in progress, and has been ``since`` that time.
    """

    tenant: str
    image: str
    cases: tuple[SelftestCase, ...]
    nodes: tuple[SelftestNode, ...]
    since: datetime
