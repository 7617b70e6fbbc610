"""Creates and deletes price lists, so that the prices of a past month never change by mistake."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec import Struct

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import STORAGE_LEVEL, TOPOLOGY_LEVEL, require_level
from controlplane.features.costs.prices import tariff_of
from shared.derived.problems import NAMED_MAX
from shared.errors import FieldError, StateConflict, ValidationFailed
from shared.model import Node
from shared.records.flavors import Flavor
from shared.records.ledger import LEDGER, ONE_DAY, LedgerHead
from shared.records.price_lists import PriceList, first_day_of, month_of


class CreatePriceList(Struct, frozen=True, kw_only=True, tag="create_price_list"):
    """Returns the list's id. Raises ValidationFailed, NameTaken, UpgradeUnfinished.

    ``price_list`` is complete except for its id and its time. ``faults`` are those that the request
    has by itself, so that one answer names all. With ``backdate`` it may begin in a month that is
    over, and then replaces a list that begins in the same month.
    """

    price_list: PriceList
    faults: tuple[FieldError, ...] = ()
    backdate: bool = False
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, STORAGE_LEVEL, "price lists")
        new = self.price_list
        if new.cloud:
            require_level(transaction, TOPOLOGY_LEVEL, "a price list for a cloud")
        if self.backdate and new.first_month < _open_month(transaction):
            return self._backdate(transaction)
        faults = (*self.faults, *_month_faults(transaction, new))
        faults += tuple(_currency_faults(transaction, new))
        faults += tuple(unknown_names(new, transaction.nodes(), transaction.all_of(Flavor)))
        if not faults:
            return make_named(transaction, new, self.by)
        if transaction.by_name(PriceList, new.name) is not None:
            faults = (FieldError("/name", "duplicate", "is taken by another price list"), *faults)
        raise ValidationFailed(faults)

    def _backdate(self, transaction: Transaction) -> str:
        """Names are not checked: the flavors, devices and pools of that time may be gone."""
        require_level(transaction, TOPOLOGY_LEVEL, "a price list for a past month")
        if self.faults:
            raise ValidationFailed(self.faults)
        for other in list(transaction.all_of(PriceList)):
            if _is_same_slot(other, self.price_list):
                delete_named(transaction, other, self.by)
        list_id = make_named(transaction, self.price_list, self.by)
        transaction.audit("price_list.backdate", list_id, self.by)
        return list_id


class DeletePriceList(Struct, frozen=True, kw_only=True, tag="delete_price_list"):
    """Returns the list's id. Raises NotFound; StateConflict once its first month is over."""

    price_list_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        price_list = transaction.resource(PriceList, self.price_list_id)
        month = _open_month(transaction)
        if price_list.first_month < month:
            raise StateConflict(
                f"price list {price_list.name!r} cannot be deleted, since the costs of "
                f"{price_list.first_month} are based on it: to change prices, create a list that "
                f"begins with {month} or later, or replace it with one that begins with "
                f"{price_list.first_month}"
            )
        return delete_named(transaction, price_list, self.by)


def _open_month(transaction: Transaction) -> str:
    """Return the first month that is not over.

    A month whose last day the ledger has closed is over, even if this leader's clock is behind.
    """
    today = transaction.now.date()
    head = transaction.find(LedgerHead, LEDGER)
    return month_of(today if head is None or head.day is None else max(today, head.day + ONE_DAY))


def _is_same_slot(one: PriceList, other: PriceList) -> bool:
    return (one.cloud, one.first_month) == (other.cloud, other.first_month)


def _currency_faults(transaction: Transaction, new: PriceList) -> Iterator[FieldError]:
    """Yield a fault if a cloud's prices could not be added to the others of their first month."""
    others = (one for one in transaction.all_of(PriceList) if one.cloud != new.cloud)
    leading = tariff_of(others, first_day_of(new.first_month)).price_list if new.cloud else None
    if leading is not None and leading.currency != new.currency:
        message = (
            f"must be {leading.currency}, as in price list {leading.name!r}: convert the prices"
        )
        yield FieldError("/currency", "not_allowed", message)


def _month_faults(transaction: Transaction, new: PriceList) -> Iterator[FieldError]:
    month = _open_month(transaction)
    if new.first_month < month:
        message = (
            f"must be {month} or later, unless you confirm that the costs of past months change "
            "(backdate; in the command, --yes)"
        )
        yield FieldError("/first_month", "not_allowed", message)
        return
    for other in transaction.all_of(PriceList):
        if _is_same_slot(other, new):
            message = (
                f"price list {other.name!r} already begins with {new.first_month}: delete it, or "
                "choose another month"
            )
            yield FieldError("/first_month", "duplicate", message)


def unknown_names(
    new: PriceList, nodes: Iterable[Node], flavors: Iterable[Flavor]
) -> Iterator[FieldError]:
    """Yield a fault for each flavor, device and pool that the cluster lacks."""
    if new.cloud:
        return
    inventories = [node.inventory for node in nodes if node.inventory is not None]
    pools = {pool.name for inventory in inventories for pool in inventory.pools}
    devices = {device.name for inventory in inventories for device in inventory.devices}
    for field, word, known in (
        ("flavor_hour", "flavor", {flavor.name for flavor in flavors}),
        ("device_hour", "device", devices),
        ("disk_gib_month", "pool", pools),
        ("snapshot_gib_month", "pool", pools),
    ):
        listed = ", ".join(sorted(known)[:NAMED_MAX]) + (", …" if len(known) > NAMED_MAX else "")
        for name in sorted(getattr(new, field).keys() - known):
            message = f"there is no {word} {name!r}; the cluster has {listed or 'none'}"
            yield FieldError(f"/{field}/{name}", "not_found", message)
