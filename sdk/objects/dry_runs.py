"""Has the API test a creation, change or deletion, and tells which objections are final.

A server rejects a query parameter that it does not know. So a release without a dry run for a
route changes nothing, and the request counts as untested.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from http import HTTPStatus

from msgspec import Struct
from msgspec.structs import replace

from ..errors import ApiError, FieldError
from ..plans import RULE_WARNED, warnings_of
from .differences import Difference
from .inventory import Inventory
from .kind import Kind, Request
from .references import references
from .shapes import FieldPath, Fields
from .vms import NicChange

RULE_VIOLATED = "rule_violated"
# Another object is in the way, which the same plan may delete or change.
CONFLICTS = frozenset(
    {"duplicate", "in_use", "name_taken", "no_address", "quota_exceeded", "state_conflict"}
)
_TOO_OLD = "the cluster's release cannot test this"


class Objection(Struct, frozen=True):
    """Why the API would refuse a request; ``path`` is empty unless it is about one field."""

    path: FieldPath
    code: str
    message: str


class Verdict(Struct, frozen=True, kw_only=True):
    """``untested`` says why the test is missing or incomplete; ``blocked`` why no node fits."""

    objections: Sequence[Objection] = ()
    warnings: Sequence[str] = ()
    untested: str = ""
    blocked: str = ""


def try_creation(inventory: Inventory, kind: Kind, fields: Fields, replaces: str = "") -> Verdict:
    """Test a creation as if the object ``replaces`` had been deleted. Raises ClientError."""
    body = {name: value for name, value in fields.items() if name in kind.api.request.fields}
    request = Request("POST", f"/{kind.name}s", kind.with_defaults(inventory, body))
    verdict = _try(inventory, request, fields, replaces)
    if not replaces or verdict.untested != _TOO_OLD:
        return verdict
    # Without ``replaces``, each conflict may be one with the old object.
    verdict = _try(inventory, request, fields)
    if final := [found for found in verdict.objections if found.code not in CONFLICTS]:
        return Verdict(objections=final)
    return Verdict(untested=_TOO_OLD) if verdict.objections else verdict


def try_change(
    inventory: Inventory, kind: Kind, fields: Fields, view: Fields, pending: Sequence[Difference]
) -> Verdict:
    """Test the differences that a PATCH removes, and a VM's new NICs. Raises ClientError."""
    request = kind.dry_run_request(fields, view, pending)
    verdict = Verdict() if request is None else _try(inventory, request, fields)
    nics = next((change.new for change in pending if isinstance(change.new, NicChange)), None)
    if nics is None or not nics.added:
        return verdict
    # A stop or a removal may have to come first, so test them as those of its replacement.
    kept = kind.with_kept_values(inventory, fields, view)["spec"]["nics"]
    spec = {name: view["spec"][name] for name in ("vcpus", "memory_mib")} | {"nics": kept}
    probe = try_creation(inventory, kind, {"name": view["name"], "spec": spec}, view["id"])
    added = {("spec", "nics", index) for index in range(len(nics) - len(nics.added), len(nics))}
    refused = [found for found in probe.objections if found.path[:3] in added]
    return replace(verdict, objections=[*verdict.objections, *refused])


def use_of(inventory: Inventory, kind: Kind, view: Fields) -> str:
    """Return what keeps an object from being deleted; empty if nothing is known."""
    request, *further = kind.deletion(view)
    # The deletion of a VM, and one that begins with a detachment, wait for what is in the way.
    if further or kind.name == "vm" or "DELETE" not in kind.api.dry_runs:
        return ""
    verdict = _try(inventory, request, {})
    if verdict.untested and kind.name == "network" and view["vms"]:
        return f"VMs use the network {view['name']!r}"
    return next((found.message for found in verdict.objections if found.code in CONFLICTS), "")


def may_go_away(
    objection: Objection,
    kind: Kind,
    fields: Fields,
    pending: Collection[FieldPath],
    *,
    awaits_others: bool,
) -> bool:
    """Return whether an earlier step of a plan may remove the cause of an objection.

    ``pending`` are the references to objects that such steps create or change. ``awaits_others``:
    there is such a step that no field refers to, as for the tenant's quota.
    """
    path = objection.path
    named = [place for place, _, _ in references(fields) if path and place[: len(path)] == path]
    if named and objection.code == "not_found":
        return any(place in pending for place in named)
    # The fields of one NIC or disk depend on its network or image.
    element = next((path[: at + 1] for at, part in enumerate(path) if isinstance(part, int)), path)
    if path and any(place[: len(element)] == element for place in pending):
        return True
    codes = ("missing", "not_found", *(() if path else CONFLICTS - {"name_taken"}))
    is_about_others = kind.needs if named else objection.code in codes
    return bool(is_about_others and (pending or awaits_others))


def _try(inventory: Inventory, request: Request, fields: Fields, replaces: str = "") -> Verdict:
    query = (("dry_run", "true"), *([("replaces", replaces)] if replaces else []))
    try:
        plan = inventory.send(request.method, request.path, request.body, query=query)
    except ApiError as error:
        return _rejection(error, fields)
    notes = warnings_of(plan, RULE_WARNED)
    vms = plan["vms"] if request.method == "POST" and plan.get("blocked") else ()
    return Verdict(
        warnings=[*plan.get("warnings", ()), *(n.removeprefix("warning from ") for n in notes)],
        blocked="; ".join(reason["message"] for vm in vms for reason in vm["reasons"]),
    )


def _rejection(error: ApiError, fields: Fields) -> Verdict:
    problem = error.problem
    if problem.status >= HTTPStatus.TOO_MANY_REQUESTS or problem.status == HTTPStatus.UNAUTHORIZED:
        raise error
    if problem.status == HTTPStatus.FORBIDDEN and problem.code not in (*CONFLICTS, RULE_VIOLATED):
        return Verdict(untested=problem.detail)
    unknown = {fault.pointer for fault in problem.errors if fault.code == "unknown_field"}
    if unknown & {"/dry_run", "/replaces"}:
        return Verdict(untested=_TOO_OLD)
    is_rule = problem.code == RULE_VIOLATED
    return Verdict(
        objections=[
            Objection(
                _path_in(fields, fault.pointer),
                RULE_VIOLATED if is_rule else fault.code,
                fault.message,
            )
            for fault in problem.errors or (FieldError("", problem.code, problem.detail),)
        ]
    )


def _path_in(fields: Fields, pointer: str) -> FieldPath:
    """Return the declared field that an error of the API is about."""
    parts = [part.replace("~1", "/").replace("~0", "~") for part in pointer.split("/")[1:]]
    if parts[:1] == ["next_size"]:
        parts = ["flavor"] if "flavor" in fields else ["spec", *parts[1:]]
    return tuple(int(part) if part.isdecimal() else part for part in parts)
