"""Reads and shows a tenant's limits, such as ``vms=10`` and ``memory=64GiB``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.invocation import Function
from controlplane.cli.core.output import Table
from controlplane.cli.vm.options import Size
from sdk.views.account import TenantView

NO_LIMIT = "none"
# The measures with a unit, by the names that users give; others have the API's name.
_SIZES = {"memory": ("memory_mib", "MiB"), "disk": ("disk_gib", "GiB")}
_PLAIN = (
    *("vms", "vcpus", "volumes", "snapshots", "addresses", "api_keys", "networks"),
    *("security_groups", "routers", "floating_ips", "load_balancers"),
)
_NAMES = {field: name for name, (field, _) in _SIZES.items()}


class LimitOption(click.ParamType[tuple[str, int | None]]):
    """``MEASURE=LIMIT``: a number, a size for memory and disk, or ``none``."""

    name = "measure=limit"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[str, int | None]:
        if isinstance(value, tuple):
            return value
        given, _, text = str(value).partition("=")
        name = given.replace("-", "_")
        field, unit = _SIZES.get(name.removesuffix("_mib").removesuffix("_gib"), (name, ""))
        if not unit and field not in _PLAIN:
            known = ", ".join((*_PLAIN, *_SIZES))
            self.fail(f"{given!r} is not one of {known}", param, ctx)
        if text == NO_LIMIT:
            return field, None
        if unit:
            return field, Size(unit).convert(text, param, ctx)
        if not text.isascii() or not text.isdigit():
            self.fail(f"{value!r}: the limit must be a whole number, or {NO_LIMIT}", param, ctx)
        return field, int(text)


def limits_option(help_text: str) -> Callable[[Function], Function]:
    """Return ``--set``; the command receives ``limits``."""
    return click.option("--set", "limits", type=LimitOption(), multiple=True, help=help_text)


def usage_table(tenant: TenantView) -> Table:
    """Return what a tenant uses of each limit."""
    rows = tuple(
        (
            _NAMES.get(measure, measure),
            _amount(measure, used),
            _amount(measure, tenant.quota.get(measure)),
        )
        for measure, used in tenant.usage.items()
    )
    return Table(("RESOURCE", "USED", "LIMIT"), rows)


def describe_usage(tenant: TenantView) -> str:
    """Return what a tenant uses, a line for each measure."""
    lines = []
    for measure, used in tenant.usage.items():
        limit = tenant.quota.get(measure)
        of = "" if limit is None else f" of {_amount(measure, limit)}"
        lines.append(f"{_NAMES.get(measure, measure)}: {_amount(measure, used)}{of}")
    return "\n".join(lines) or out.NOTHING


def _amount(measure: str, number: int | None) -> str:
    if number is None:
        return NO_LIMIT
    if measure == "memory_mib":
        return out.mebibytes(number)
    return f"{number} GiB" if measure == "disk_gib" else str(number)
