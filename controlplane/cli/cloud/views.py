"""Describes clouds, their resources, and the monthly prices of VMs there."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from controlplane.cli.core import output as out
from controlplane.cli.core.output import NOTHING, Output, Table
from sdk.views.cloud import CloudResourceList, CloudResourceView, CloudView
from sdk.views.plan import CloudOffer, CloudPriceView, MonthPriceView

NOT_INCLUDED = "Traffic and taxes are not included in the prices at clouds."
MAP_KINDS = ("image", "flavor", "network")


def money(amount: str | None, currency: str | None) -> str:
    return "unknown" if amount is None else f"{amount} {currency or ''}".rstrip()


def price_words(price: CloudPriceView) -> str:
    running, stopped = (money(amount, price.currency) for amount in (price.running, price.stopped))
    if price.running is None:
        return f"unknown: no price for {', '.join(price.unpriced)}"
    return f"{running} per month running, {stopped} stopped"


def state_of(cloud: CloudView) -> str:
    state = "unreachable" if cloud.problem else "ready"
    return f"{state}, read-only" if cloud.read_only else state


def cloud_table(clouds: Sequence[CloudView], now: datetime) -> Table:
    rows = tuple(
        (
            cloud.name,
            state_of(cloud),
            cloud.url,
            cloud.region or NOTHING,
            str(sum(limit.vms for limit in cloud.limits)),
            cloud.problem or NOTHING,
        )
        for cloud in clouds
    )
    return Table(("NAME", "STATE", "URL", "REGION", "VMS", "PROBLEM"), rows)


def cloud_fields(cloud: CloudView) -> list[tuple[str, str]]:
    maps = [
        f"{kind}:{name}={target}"
        for kind in MAP_KINDS
        for name, target in sorted(getattr(cloud, f"{kind}s").items())
    ]
    problem = f"{cloud.problem} (since {out.stamp(cloud.problem_since)})"
    unconfirmed = (
        f"{one.vm} ({one.vm_name}): up to {one.instances} instances with the tag novacron={one.tag}"
        for one in cloud.unconfirmed
    )
    fields = [
        ("Name", cloud.name),
        ("Id", cloud.id),
        ("State", state_of(cloud)),
        ("Problem", cloud.problem and problem),
        ("As of", out.stamp(cloud.listed_at) if cloud.problem and cloud.listed_at else ""),
        ("URL", cloud.url),
        ("Region", cloud.region),
        ("Endpoint", cloud.endpoint),
        ("Account", cloud.account),
        ("Tag", f"novacron={cloud.tag_prefix}…" if cloud.account else ""),
        ("Maps", "\n".join(maps) or NOTHING),
        ("Unconfirmed", "\n".join(unconfirmed)),
        ("Limits", "" if cloud.limits else "none, so no VM can be created there"),
    ]
    return [(label, value) for label, value in fields if value]


def limit_table(cloud: CloudView) -> Table:
    rows = tuple(
        (
            limit.tenant_name,
            str(limit.vms),
            money(limit.limit, cloud.currency),
            *(
                f"{amount} + unknown" if limit.unpriced else amount
                for amount in (limit.spent, limit.this_month, limit.next_month)
            ),
            ", ".join(limit.unpriced) or NOTHING,
        )
        for limit in cloud.limits
    )
    return Table(("TENANT", "VMS", "LIMIT", "SPENT", "THIS MONTH", "NEXT MONTH", "NO PRICE"), rows)


def resource_table(found: CloudResourceList) -> Table:
    rows = tuple(
        (
            "image" if _is_image(item) else item.kind,
            item.id,
            item.name or NOTHING,
            _type_and_size(item) or NOTHING,
            item.state or NOTHING,
            money(item.price, found.currency),
            item.vm_name or NOTHING,
            _note(item),
        )
        for item in found.items
    )
    return Table(("KIND", "ID", "NAME", "TYPE", "STATE", "PER MONTH", "VM", "NOTE"), rows)


def _is_image(item: CloudResourceView) -> bool:
    return (item.kind, item.type) == ("snapshot", "image")


def _type_and_size(item: CloudResourceView) -> str:
    size = f"{item.size_gib} GiB" if item.size_gib else ""
    return size if _is_image(item) else f"{item.type} {size}".strip()


def _note(item: CloudResourceView) -> str:
    if item.vm:
        return NOTHING
    if item.orphan:
        return "has this cluster's tag, but no VM"
    if item.kind == "instance":
        return item.refusal or "can be adopted"
    if item.kind == "snapshot":
        return NOTHING
    return f"attached to {item.instance}" if item.instance else "not attached"


def show_comparison(
    output: Output, here: str, price: MonthPriceView | None, offers: Sequence[CloudOffer]
) -> None:
    """Print a new VM's capacity and price on the nodes and at each cloud; nothing without one.

    ``here`` says why no node can run it, and is empty if one can.
    """
    if not offers:
        return
    rows = [("own nodes", "no" if here else "fits", NOTHING, *_amounts(price), here or NOTHING)]
    for offer in offers:
        currency = offer.price.currency if offer.price else None
        left = f"{offer.available} of the limit of {money(offer.limit, currency)} is left"
        result, detail = "no" if offer.reasons else "fits", "; ".join(offer.reasons) or left
        rows.append((offer.cloud, result, offer.type or NOTHING, *_amounts(offer.price), detail))
    columns = ("WHERE", "RESULT", "TYPE", "MONTH RUNNING", "MONTH STOPPED", "DETAIL")
    output.line("")
    output.table(Table(columns, tuple(rows), states=("RESULT",)))
    output.line(NOT_INCLUDED)


def _amounts(price: MonthPriceView | CloudPriceView | None) -> tuple[str, str]:
    if price is None:
        return NOTHING, NOTHING
    return money(price.running, price.currency), money(price.stopped, price.currency)
