"""Defines a route of the API, and derives it from its use case.

The tables in ``routes/`` contain these. The permission is declared at the use case. The route
refuses a request without it before the body is read, and the use case checks it again.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import AsyncGenerator, Awaitable, Callable
from functools import partial
from operator import attrgetter
from typing import Any, get_args, get_origin, get_type_hints

from msgspec import Struct
from msgspec.structs import replace

from controlplane.api.answer import BYTES
from controlplane.api.dry_runs import (
    NAMED_KINDS,
    assume_deleted,
    kind_named,
    run_until_effect,
)
from controlplane.api.rate_limits import RateClass
from controlplane.services.context import Context, Permission, Principal
from controlplane.services.public_urls import AskedName
from controlplane.services.resources.deleted_dependents import deletion_notes
from controlplane.services.resources.named_resources import find_item, get_item
from controlplane.services.revisions import cluster_revision
from controlplane.services.schemas.batches import BatchOrder
from controlplane.services.schemas.downloads import Attachment, Download
from controlplane.services.schemas.plan_views import PlanView
from controlplane.services.schemas.requests import (
    CreationQuery,
    Document,
    DryRunQuery,
    ListView,
    NoBody,
    NoQuery,
    Upload,
)
from controlplane.services.schemas.views import OperationView
from controlplane.services.scope import AskedTenant, permission_of
from controlplane.telemetry.exporter import Metrics

BASE = "/api/v1"


class Call(Struct, frozen=True):
    """An authorized and validated request; ``path`` has the values of the path's parameters.

    ``is_own_page``: a page of this API's own address sent it. ``host`` and ``tenant`` are those
    headers.
    """

    context: Context
    metrics: Metrics
    principal: Principal
    path: dict[str, str]
    query: Any
    body: Any
    is_own_page: bool = False
    host: bytes | None = None
    tenant: bytes | None = None


Handler = Callable[[Call], Awaitable[object]]
UseCase = Callable[..., Any]


class Route(Struct, frozen=True, kw_only=True):
    """One method of one path.

    ``permission`` None: open to everyone. ``view`` is the type that the handler returns, sent as
    JSON with ``status``; without it the handler returns bytes of the media type ``text``.
    ``several``: it returns some of them, which are sent as a JSON array without anything around it.
    ``follows``: the list is also available as an event stream. ``rows``: the type of the list's
    answer with ``view=row``. ``streams``: the handler returns the bytes in pieces. ``uploads``: the
    body is not JSON but bytes of any length, which the handler gets in pieces. ``document``: the
    route is about a JSON object of any content: a PUT's handler gets a Document, and both return
    Raw. ``plans``: with ``dry_run`` the handler returns a ``plan_view``. ``immutable``: JSON
    pointers to the object's fields that its patch must not contain. ``secrets``: fields of the body
    of which not even a hash is stored. ``answers_once``: an idempotency key is ignored, since the
    answer cannot be given again. ``or_permission`` is enough for some requests, as the handler
    decides. ``form``: the body is a form, as a standard of others has it. ``rate_class``: how its
    requests count against their sender's limit. ``all_cells``: it reads a whole federation, so the
    handler decides about the tenant that the request names. ``general_dry_run``: its dry run is
    that of ``with_dry_run``. ``stall_limit_s``: how long the client of a stream may read nothing,
    if not the usual time. ``downloads``: the stream is a file, and the handler returns a Download
    if it has ``ranges``, and else an Attachment.
    """

    method: str
    path: str
    handler: Handler
    permission: Permission | None
    summary: str
    view: type[Struct] | None = None
    several: bool = False
    text: str = ""
    body: type[Struct] = NoBody
    query: type[Struct] = NoQuery
    status: int = 200
    follows: bool = False
    rows: type[Struct] | None = None
    streams: bool = False
    uploads: bool = False
    document: bool = False
    plans: bool = False
    plan_view: type[Struct] = PlanView
    immutable: frozenset[str] = frozenset()
    secrets: frozenset[str] = frozenset()
    answers_once: bool = False
    or_permission: Permission | None = None
    form: bool = False
    rate_class: RateClass = RateClass.USUAL
    all_cells: bool = False
    general_dry_run: bool = False
    stall_limit_s: float | None = None
    downloads: bool = False
    ranges: bool = False

    @property
    def changes(self) -> bool:
        """Return whether an idempotency key and If-Match are checked with the change.

        A POST that only plans or asks for a login link changes no object, and documents check
        If-Match themselves.
        """
        writes = self.permission is not None and self.permission.endswith(":write")
        exports = self.method == "POST" and self.permission is Permission.VMS_EXPORT
        return writes or exports or self.method == "DELETE"


# What a use case can get besides parameters of the path, the query and the body.
_PARTS: dict[Any, Callable[[Call], Any]] = {
    Context: attrgetter("context"),
    Principal: attrgetter("principal"),
    Metrics: attrgetter("metrics"),
    AskedTenant: lambda call: (call.tenant or b"").decode("latin-1").strip(),
    AskedName: lambda call: (call.host or b"").decode("latin-1"),
}


def _route(
    method: str,
    path: str,
    use_case: UseCase,
    summary: str,
    *,
    base: str = BASE,
    plan: UseCase | None = None,
    rows: UseCase | None = None,
    **special: Any,
) -> Route:
    """Return the route of a use case, whose signature gives parameters, query, body and answer.

    ``plan`` is the use case for ``dry_run``, and ``rows`` the one for ``view=row``. ``special``
    are the route's fields that do not follow from the use case; a ``handler`` among them calls it.
    """
    answer = get_type_hints(_function(use_case))["return"]
    several = get_origin(answer) is tuple
    view = get_args(answer)[0] if several else answer
    fields: dict[str, Any] = {
        "permission": permission_of(_function(use_case)),
        "view": view if isinstance(view, type) and issubclass(view, Struct) else None,
        "several": several,
        "streams": get_origin(answer) is AsyncGenerator,
        "status": 202 if view is OperationView and method != "GET" else 200,
    }
    if answer in (Download, Attachment):
        fields |= {"view": None, "text": BYTES, "streams": True, "downloads": True}
        fields["ranges"] = answer is Download
    if "handler" not in special:
        fields |= _arguments(method, path, use_case)
    if plan is not None:
        act, foresee = fields["handler"], _arguments(method, path, plan)["handler"]
        fields["handler"] = lambda call: (foresee if call.query.dry_run else act)(call)
        fields["query"] = DryRunQuery
        # The plan of an operation has another status than the operation, and its own description.
        fields["plans"] = view is not OperationView
        fields["plan_view"] = get_type_hints(_function(plan))["return"]
    if rows is not None:
        whole, short = fields["handler"], _arguments(method, path, rows)["handler"]
        fields["handler"] = lambda call: (short if call.query.view is ListView.ROW else whole)(call)
        fields["rows"] = get_type_hints(rows)["return"]
    route = Route(method=method, path=f"{base}{path}", summary=summary, **(fields | special))
    assert route.view or route.text, f"{method} {path} answers no object: name its media type"
    return with_dry_run(route)


def with_dry_run(route: Route) -> Route:
    """Add ``dry_run`` to a route that creates anything, or changes or deletes a named resource."""
    collection, *rest = route.path.removeprefix(f"{BASE}/").split("/")
    kind = collection.removesuffix("s")
    is_named = kind in NAMED_KINDS
    is_general = route.query is NoQuery and route.changes
    if route.method in ("PATCH", "DELETE") and is_named and len(rest) == 1 and is_general:
        handler = _change_handler(route.handler, kind, deletes=route.method == "DELETE")
        return replace(route, handler=handler, query=DryRunQuery, general_dry_run=True)
    if route.method != "POST" or "actions" in rest or route.body is BatchOrder:
        return route
    if is_general:
        handler = _creation_handler(route.handler, (rest or [collection])[-1])
        route = replace(route, handler=handler, query=DryRunQuery, general_dry_run=True)
        route = replace(route, plans=route.view is not OperationView)
    if rest or not (is_named or kind == "vm") or route.query is not DryRunQuery:
        return route
    return replace(route, handler=_replacing_handler(route.handler, kind), query=CreationQuery)


def _creation_handler(create: Handler, collection: str) -> Handler:
    kind = re.sub("ies$", "y", collection).removesuffix("s").replace("-", "_")

    async def plan(call: Call) -> object:
        revision = cluster_revision(call.context.state)
        run = await run_until_effect(call.context, lambda c: create(replace(call, context=c)))
        empty = PlanView(kind=f"{kind}.create", vms=(), blocked=0, revision=revision)
        return run.with_warnings(empty)

    return lambda call: plan(call) if call.query.dry_run else create(call)


def _change_handler(change: Handler, kind: str, *, deletes: bool) -> Handler:
    """A dry run returns the object as it is, so that the route has one type of response.

    Its ``notes`` name the deleted VMs that a deletion affects.
    """

    async def plan(call: Call) -> object:
        context, (reference,) = call.context, call.path.values()
        await run_until_effect(context, lambda c: change(replace(call, context=c)))
        resource = kind_named(context, kind)
        view = await get_item(context, call.principal, resource, reference)
        if deletes and hasattr(view, "notes"):
            record = find_item(context, call.principal, resource, reference).record
            return replace(view, notes=await deletion_notes(context, call.principal, record))
        return view

    return lambda call: plan(call) if call.query.dry_run else change(call)


def _replacing_handler(create: Handler, kind: str) -> Handler:
    def handle(call: Call) -> Awaitable[object]:
        assume_deleted(call.context, call.principal, kind, call.query)
        return create(call)

    return handle


get = partial(_route, "GET")
post = partial(_route, "POST")
put = partial(_route, "PUT")
patch = partial(_route, "PATCH")
delete = partial(_route, "DELETE")


def _arguments(method: str, path: str, use_case: UseCase) -> dict[str, Any]:
    """Return the handler, query and body of a route that only passes a request to its use case.

    Text is a parameter of the path. Of other types, the last one is the body if the method has one,
    and another one the query.
    """
    hints = get_type_hints(_function(use_case))
    parameters = inspect.signature(use_case).parameters.values()
    kinds = [
        hints[parameter.name]
        for parameter in parameters
        if parameter.kind is not parameter.KEYWORD_ONLY
    ]
    names = re.findall(r"{(\w+)}", path)
    sent = [kind for kind in kinds if kind is not str and kind not in _PARTS]
    body = sent.pop() if sent and method not in ("GET", "DELETE") else NoBody
    query = sent.pop() if sent else NoQuery
    what = f"{method} {path} cannot pass its request to {_function(use_case).__name__}"
    assert kinds.count(str) == len(names), f"{what}: the path has the parameters {names}"
    assert not sent, f"{what}: nothing is a {sent}"
    parts: dict[Any, Callable[[Call], Any]] = {
        **_PARTS,
        query: attrgetter("query"),
        body: attrgetter("body"),
    }
    in_path = iter(names)
    takes = [_of_path(next(in_path)) if kind is str else parts[kind] for kind in kinds]
    fields = {Upload: {"uploads": True}, Document: {"document": True}}.get(body, {"body": body})
    return {"handler": _handler(use_case, kinds, names, takes), "query": query, **fields}


def _handler(
    use_case: UseCase, kinds: list[Any], names: list[str], takes: list[Callable[[Call], Any]]
) -> Handler:
    if kinds == [Context, Principal, str]:
        # To get one object is the most frequent request.
        (name,) = names
        return lambda call: use_case(call.context, call.principal, call.path[name])
    return lambda call: use_case(*[take(call) for take in takes])


def _of_path(name: str) -> Callable[[Call], str]:
    return lambda call: call.path[name]


def _function(use_case: UseCase) -> UseCase:
    """Return a use case without the arguments that its route has already given it."""
    return use_case.func if isinstance(use_case, partial) else use_case
