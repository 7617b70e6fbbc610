"""Plans, starts and reports self-tests.

A self-test is an operation; ``/selftests`` shows the same records as reports.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable

from msgspec.structs import asdict, replace

from controlplane.commands.resources.images import StoreContent
from controlplane.commands.upgrade import TOPOLOGY_LEVEL, require_level
from controlplane.features.selftest.commands import RequestSelftest
from controlplane.features.selftest.sagas.selftest import SELFTESTING
from controlplane.features.selftest.schemas import (
    CaseView,
    CheckView,
    NewSelftest,
    SelftestList,
    SelftestPlanView,
    SelftestView,
)
from controlplane.features.selftest.services.plan import describe_nodes, plan_cases
from controlplane.features.selftest.services.remedies import remedy_for
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.history.operations import find_operation, list_operations, show_operation
from controlplane.services.operation_starts import check_capacity, start_operation
from controlplane.services.schemas.record_views import view_from
from controlplane.services.schemas.requests import OperationQuery, PageQuery
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import needs, shown
from shared.errors import NotFound
from shared.firmware.selftest_guest import disk_image
from shared.journals.selftests import (
    SELFTEST,
    CheckState,
    SelftestCase,
    SelftestCheck,
    SelftestJournal,
)


@needs(Permission.NODES_WRITE, Permission.VMS_WRITE)
async def start_selftest(context: Context, principal: Principal, new: NewSelftest) -> OperationView:
    """Start a self-test, whose VMs and image belong to the request's tenant.

    Raises Forbidden, ValidationFailed, StateConflict, UpgradeUnfinished, StoreFull, DiskFull.
    """
    cases = _plan(context, principal, new)
    check_capacity(context)
    image_id, by = context.new_id("image"), principal.author
    # If the command is refused, the replica deletes the content, which then has no record.
    async with context.images.intake(image_id) as intake:
        await intake.add(_image_pieces())
        content = asdict(await intake.finish(""))
        request = RequestSelftest(
            tenant=principal.scope.tenant,
            cases=cases,
            nodes=describe_nodes(context.state, cases),
            content=StoreContent(image_id=image_id, replica=context.replica, by=by, **content),
            steps=SELFTESTING.names,
            by=by,
        )
        return await start_operation(context, request)


@needs(Permission.NODES_WRITE, Permission.VMS_WRITE)
async def plan_selftest(
    context: Context, principal: Principal, new: NewSelftest
) -> SelftestPlanView:
    """Return the checks of a self-test. Raises as ``start_selftest``, but not for a running one."""
    return SelftestPlanView(cases=_case_views(_plan(context, principal, new)))


@needs(Permission.NODES_READ, Permission.OPERATIONS_READ)
async def list_selftests(context: Context, principal: Principal, query: PageQuery) -> SelftestList:
    """Return a page of reports, newest first. Raises as ``list_operations``."""
    wanted = OperationQuery(limit=query.limit, cursor=query.cursor, kind=(SELFTEST,))
    found = await list_operations(context, principal, wanted)
    items = tuple(_report(context, operation) for operation in found.items)
    return SelftestList(items=items, next_cursor=found.next_cursor, revision=found.revision)


@needs(Permission.NODES_READ, Permission.OPERATIONS_READ)
async def get_selftest(context: Context, principal: Principal, operation_id: str) -> SelftestView:
    """Return the report of a self-test. Raises Forbidden, NotFound."""
    operation = await find_operation(context, principal, operation_id)
    if operation is None or operation.kind != SELFTEST:
        raise NotFound(f"there is no self-test {shown(operation_id)}")
    return _report(context, show_operation(context, principal, operation))


def _plan(context: Context, principal: Principal, new: NewSelftest) -> tuple[SelftestCase, ...]:
    require_level(context.state, TOPOLOGY_LEVEL, "a self-test")
    return plan_cases(context.state, principal.scope.tenant, new)


async def _image_pieces() -> AsyncIterator[bytes]:
    yield disk_image()


def _report(context: Context, operation: OperationView) -> SelftestView:
    journal = operation.details
    assert isinstance(journal, SelftestJournal), "a self-test's journal"
    error = operation.error
    ended_early = "" if error is None else f"the self-test ended early ({error.code})"
    return view_from(
        SelftestView,
        operation,
        version=context.version,
        nodes=journal.nodes,
        cases=_case_views(journal.cases, ended_early),
    )


def _case_views(cases: Iterable[SelftestCase], ended_early: str = "") -> tuple[CaseView, ...]:
    return tuple(
        CaseView(
            node=case.node,
            pool=case.pool,
            checks=tuple(_check_view(case, check, ended_early) for check in case.checks),
        )
        for case in cases
    )


def _check_view(case: SelftestCase, check: SelftestCheck, ended_early: str) -> CheckView:
    if ended_early and check.state is CheckState.PENDING:
        check = replace(check, state=CheckState.SKIPPED, detail=ended_early)
    remedy = remedy_for(case, check) if check.state is CheckState.FAILED else ""
    return view_from(CheckView, check, remedy=remedy)
