"""Defines the options of `novacron vm create` and `vm set` for a VM's expiry."""

from __future__ import annotations

from typing import Any

import click

from controlplane.cli.core import output as out
from controlplane.cli.core.invocation import DateOption, Function, Whole
from sdk.views.vm import VmView

EXPIRY_OF_POINTER = {
    "/expiry/until": "--until",
    "/expiry/for_s": "--for",
    "/expiry/keep_s": "--keep-for",
}
_UNITS_S = (("d", 86400), ("h", 3600), ("m", 60), ("s", 1))


_OPTIONS = (
    click.option(
        "--until",
        type=DateOption(),
        help="Shut the VM down at this local time, such as '2030-01-31 18:00', and delete it "
        "seven days later. A day alone means its end.",
    ),
    click.option(
        "--for",
        "for_s",
        type=Whole(1, "seconds"),
        help="Like --until, after this time from now, such as 8h.",
    ),
    click.option(
        "--keep-for",
        "keep_s",
        type=Whole(1, "seconds"),
        help="Time from the expired VM's shutdown to its deletion.  [default: 7d]",
    ),
)


def expiry_options(function: Function) -> Function:
    """Add the options; the command passes their values to ``pop_expiry``."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function


def pop_expiry(options: dict[str, Any]) -> dict[str, Any]:
    """Remove the expiry's options, and return their part of the body. Raises UsageError."""
    values = {name: options.pop(name, None) for name in ("until", "for_s", "keep_s", "once")}
    given = {name: value for name, value in values.items() if value}
    if not options.pop("no_expiry", False):
        return {"expiry": given} if given else {}
    if given:
        raise click.UsageError("--no-expiry excludes --until, --for and --keep-for")
    return {"expiry": None}


def expiry_words(vm: VmView) -> str:
    """Return what a VM's expiry will do, to follow the VM's name."""
    expiry = vm.expiry
    if expiry is None:
        return "does not expire"
    ends = [f"at {out.stamp(expiry.until)}"] if expiry.until else []
    ends += ["when its guest powers itself off"] if expiry.once else []
    when = f"expires {' or '.join(ends)}"
    if expiry.expired_at is not None:
        when = f"{'expired' if expiry.until else 'finished'} at {out.stamp(expiry.expired_at)}"
    if vm.protected:
        return f"{when}; it is protected, so it is not deleted"
    unit, unit_s = next(pair for pair in _UNITS_S if not expiry.keep_s % pair[1])
    return f"{when}, and is then kept for {expiry.keep_s // unit_s}{unit} before it is deleted"
