"""Computes what VMs at clouds cost in this month and the next. Pure and exact.

Limits are checked from the records alone, because the ledger cannot be read in a transaction. A VM
is priced for the whole month as it is now, so a resize at the provider also changes its past.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from fractions import Fraction

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.holdings import holding_of
from controlplane.features.costs.prices import (
    Item,
    ItemKind,
    Tariff,
    billed_s,
    decimal_text,
    item_name,
    rounded,
    tariff_of,
)
from controlplane.services.schemas.price_views import CloudPriceView
from shared.errors import CloudLimitExceeded
from shared.model import Vm
from shared.parts.cloud_instance import CloudInstance, InstanceState
from shared.providers.port import ResourceType
from shared.records.clouds import Artifact, ArtifactKind, Cloud, Spent
from shared.records.ledger import Holding
from shared.records.price_lists import PRICE_DECIMALS, PriceList, cloud_item, month_of

NOT_INCLUDED = "traffic and taxes are not included"
_KINDS = {
    ResourceType.INSTANCE: ItemKind.FLAVOR,
    ResourceType.DISK: ItemKind.DISK,
    ResourceType.SNAPSHOT: ItemKind.SNAPSHOT,
}


class Outlook(Struct, frozen=True, kw_only=True):
    """What a tenant has ``spent`` at a cloud, and what both months cost if all its VMs run on.

    Instances that unconfirmed creations may have made count as running. ``unpriced`` names the VMs
    whose cost is not fully known, and so not fully counted.
    """

    limit: Fraction
    spent: Fraction
    this_month: Fraction
    next_month: Fraction
    unpriced: tuple[str, ...]

    @property
    def needed(self) -> Fraction:
        return max(self.this_month, self.next_month)

    @property
    def percent(self) -> int:
        return math.floor(100 * self.needed / self.limit) if self.limit else 0


class _Rates(Struct, frozen=True):
    """A VM's ticks for each second that it exists and that it runs; and for both together, with
    all the addresses that it has while it runs, in this month and the next.
    """

    held: int
    run: int
    running: int
    running_next: int
    is_unpriced: bool


def instance_of(vm: Vm) -> CloudInstance:
    assert vm.cloud is not None, "only VMs at clouds come here"
    return vm.cloud


def run_s_of(instance: CloudInstance, now: datetime) -> int:
    """Return for how long an instance has run in this month."""
    earlier_s = instance.run_s if instance.run_s and instance.month == month_of(now) else 0
    since = instance.running_since
    return earlier_s + (0 if since is None else _in_month_s(since, now))


def _month_start(now: datetime) -> datetime:
    return datetime(now.year, now.month, 1, tzinfo=UTC)


def _in_month_s(since: datetime, now: datetime) -> int:
    return max(0, int((now - max(since, _month_start(now))).total_seconds()))


def while_running(vm: Vm) -> Holding:
    return replace(holding_of(vm), addresses=instance_of(vm).address_count)


def _images_gib(cloud: Cloud) -> dict[str, int]:
    """Return by VM the size of the image that stays with it. An AMI has no size."""
    return {each.vm: each.size_gib for each in cloud.artifacts if each.kind is ArtifactKind.IMAGE}


def _cost(tariff: Tariff, holding: Holding, held_s: int, run_s: int) -> Fraction:
    held_rate, run_rate = tariff.rates(holding)
    return Fraction(held_rate * held_s + run_rate * run_s, tariff.ticks_in_one)


def _unpriced(tariff: Tariff, holding: Holding, run_s: int = 1) -> tuple[str, ...]:
    charges = tariff.charges(holding, 1, run_s)
    return tuple(item_name(charge.item) for charge in charges if charge.ticks is None)


class Billing:
    """The prices at one moment."""

    def __init__(self, price_lists: Iterable[PriceList], now: datetime) -> None:
        lists, self._now = list(price_lists), now
        self._this = tariff_of(lists, now.date())
        end = _month_start(now) + timedelta(seconds=self._this.month_s)
        self._next = tariff_of(lists, end.date())
        self._left_s = int((end - now).total_seconds())
        self.month, self.decimals = month_of(now.date()), self._this.decimals
        self._rates: dict[object, _Rates] = {}
        leading = self._this.price_list
        self.currency = None if leading is None else leading.currency

    def text(self, amount: Fraction) -> str:
        return self._this.text(rounded(amount, self.decimals))

    def monthly(self, amount: str | None) -> str:
        """Return a monthly amount for a message."""
        if amount is None:
            return "an unknown amount (it has no price)"
        return f"{amount} {self.currency} a month"

    def unpriced(self, vm: Vm) -> tuple[str, ...]:
        """Return what a VM has that lacks a price in this month or the next."""
        holding = while_running(vm)
        both = (*_unpriced(self._this, holding), *_unpriced(self._next, holding))
        return tuple(dict.fromkeys(both))

    def price(self, vm: Vm) -> CloudPriceView:
        tariff, instance, running = self._this, instance_of(vm), while_running(vm)
        # The address that an instance is created with is released by a stop.
        stopped = running if instance.launch is None else replace(running, addresses=0)
        unpriced, month_s = _unpriced(tariff, running), tariff.month_s
        # Without a list it is not known whether a stopped instance is billed.
        has_list = any(one.cloud == instance.cloud_name for one in tariff.lists)
        is_stopped_known = has_list and not _unpriced(tariff, stopped, run_s=0)
        return CloudPriceView(
            month=self.month,
            currency=self.currency,
            running=None if unpriced else self.text(_cost(tariff, running, month_s, month_s)),
            stopped=self.text(_cost(tariff, stopped, month_s, 0)) if is_stopped_known else None,
            unpriced=unpriced,
        )

    def resource_price(
        self, cloud: str, kind: ResourceType, type_name: str = "", size_gib: int = 0
    ) -> str | None:
        """Return the price of one resource for a month; an instance's is that while it runs."""
        item, count = Item(ItemKind.ADDRESS, cloud), 1
        if kind is not ResourceType.ADDRESS:
            name = "" if kind is ResourceType.SNAPSHOT else type_name
            item = Item(_KINDS[kind], cloud_item(cloud, name))
            count = 1 if kind is ResourceType.INSTANCE else size_gib
        ticks = self._this.ticks(item, count * self._this.month_s)
        return None if ticks is None else self._this.text(self._this.cents(ticks))

    def artifact_price(self, cloud: str, artifact: Artifact) -> str | None:
        """Return the most that it costs for a month: providers bill only the data in it."""
        return self.resource_price(cloud, ResourceType.SNAPSHOT, size_gib=artifact.size_gib)

    def outlook(self, cloud: Cloud, tenant: str, vms: Iterable[Vm]) -> Outlook:
        """Return a tenant's two months; ``vms`` may include those of other tenants."""
        spent = running = running_next = 0
        unpriced, images = [], _images_gib(cloud)
        for vm in vms:
            if vm.tenant == tenant and instance_of(vm).state is not InstanceState.GONE:
                rates = self._rates_of(vm, images.get(vm.id, 0))
                spent += self._spent(cloud, vm, rates)
                running, running_next = running + rates.running, running_next + rates.running_next
                unpriced += [vm.name] if rates.is_unpriced else []
        for creation in cloud.unconfirmed:
            if creation.holding.tenant == tenant:
                rate = creation.instances * sum(self._this.rates(creation.holding))
                spent += rate * self._billed_s(cloud, _in_month_s(creation.since, self._now))
                running += rate
                running_next += creation.instances * sum(self._next.rates(creation.holding))
        so_far = self._of_removed(cloud, tenant) + Fraction(spent, self._this.ticks_in_one)
        return Outlook(
            limit=Fraction(cloud.limits.get(tenant, "0")),
            spent=so_far,
            this_month=so_far + Fraction(running * self._left_s, self._this.ticks_in_one),
            next_month=Fraction(running_next * self._next.month_s, self._next.ticks_in_one),
            unpriced=tuple(sorted(unpriced)),
        )

    def check_limit(self, cloud: Cloud, vm: Vm, others: Iterable[Vm], cause: str = "") -> None:
        """Raise CloudLimitExceeded if a VM that has no instance yet would exceed the limit.

        Its message begins with ``cause``.
        """
        outlook = self.outlook(cloud, vm.tenant, (*others, vm))
        if outlook.limit and outlook.needed <= outlook.limit:
            return
        unconfirmed = sum(c.instances for c in cloud.unconfirmed if c.holding.tenant == vm.tenant)
        included = f". This includes {unconfirmed} instances whose creation is unconfirmed"
        raise CloudLimitExceeded(
            f"{cause}with this VM, and all of them running, the tenant's VMs at cloud {cloud.name} "
            f"would cost {self.text(outlook.this_month)} {self.currency} this month and "
            f"{self.text(outlook.next_month)} next month, but its limit is "
            f"{self.text(outlook.limit)}: delete VMs there, or have an administrator raise the "
            f"limit (novacron cloud set {cloud.name} --limit TENANT=AMOUNT)"
            f"{included if unconfirmed else ''}"
        )

    def with_removed(self, cloud: Cloud, vm: Vm) -> Cloud:
        """Return a cloud that remembers what a VM, which is leaving it, has cost in this month."""
        rates = self._rates_of(vm, _images_gib(cloud).get(vm.id, 0))
        amount = self._of_removed(cloud, vm.tenant) + Fraction(
            self._spent(cloud, vm, rates), self._this.ticks_in_one
        )
        spent = {tenant: past for tenant, past in cloud.spent.items() if past.month == self.month}
        text = decimal_text(rounded(amount, PRICE_DECIMALS), PRICE_DECIMALS)
        return replace(cloud, spent={**spent, vm.tenant: Spent(self.month, text)})

    def _of_removed(self, cloud: Cloud, tenant: str) -> Fraction:
        past = cloud.spent.get(tenant)
        return Fraction(past.amount if past is not None and past.month == self.month else 0)

    def _spent(self, cloud: Cloud, vm: Vm, rates: _Rates) -> int:
        """A unit is billed from its first moment, so what exists or runs has at least a second."""
        instance = instance_of(vm)
        held_s = max(1, _in_month_s(vm.created_at, self._now)) if instance.exists else 0
        run_s = max(int(instance.running_since is not None), run_s_of(instance, self._now))
        return rates.held * self._billed_s(cloud, held_s) + rates.run * self._billed_s(cloud, run_s)

    def _billed_s(self, cloud: Cloud, used_s: int) -> int:
        unit_s = self._this.billing_units_s.get(cloud.name)
        return billed_s(used_s, unit_s or cloud.usual_billing_unit_s)

    def _rates_of(self, vm: Vm, image_gib: int) -> _Rates:
        """Most VMs are alike, and pricing one takes 0.1 ms of the event loop."""
        own = instance_of(vm)
        disks = tuple((disk.type, disk.size_gib) for disk in own.disks)
        # A move that has passed the limit before its upload must not fail because of that upload.
        image_gib = image_gib if own.exists else 0
        key = own.cloud, own.type, disks, own.address_count, len(own.public_addresses), image_gib
        if key not in self._rates:
            running = while_running(vm)
            item = Item(ItemKind.SNAPSHOT, cloud_item(own.cloud_name, ""))
            image, image_next = (t.ticks(item, image_gib) or 0 for t in (self._this, self._next))
            held, run = self._this.rates(holding_of(vm))
            self._rates[key] = _Rates(
                held + image,
                run,
                running=sum(self._this.rates(running)) + image,
                running_next=sum(self._next.rates(running)) + image_next,
                is_unpriced=bool(self.unpriced(vm)),
            )
        return self._rates[key]
