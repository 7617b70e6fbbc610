"""Maps the vault's orders to the functions that carry them out.

An engine reports ``ready``, ``progress`` and at last a ``result`` or a ``fault``.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Callable
from typing import Any

import borg
from borg.repository import Repository

from vault.engine import archives, leftovers, targets
from vault.engine.channel import Channel
from vault.engine.copy import copy
from vault.engine.extract import extract
from vault.engine.free_space import keep_reserve
from vault.engine.inbox import Inbox, follow
from vault.engine.offer import offer
from vault.engine.order_types import DeleteOrder, KeepFileOrder, Order, ReadFileOrder, RecordOrder
from vault.engine.repositories import Place, compact
from vault.engine.save import save
from vault.engine.verify import verify


def execute(order: Order, descriptors: list[int], channel: Channel) -> None:
    """Carry out an order and report its result. Raises what goes wrong."""
    place = Place(order["url"])
    if order["do"] == "extract":
        _reply(
            channel,
            extract(place, order, [os.fdopen(descriptor, "wb") for descriptor in descriptors]),
        )
        return
    if order["do"] == "save":
        inbox = Inbox(order["disks"])
        follow(channel, inbox.accept, inbox.records)
        _reply(channel, save(place, order, inbox, channel.send))
        _keep_reserve(place)
        return
    if order["do"] == "offer":
        offer(place, order, channel)
    follow(channel, lambda _disk, connection: connection.close())
    if order["do"] == "verify":
        _reply(channel, verify(place, order["vm"], order["backup"], channel.send))
    elif order["do"] == "copy":
        _reply(channel, copy(place, order, channel.send))
        _keep_reserve(place)
    elif order["do"] == "send":
        from vault.engine.send import send

        _reply(channel, send(place, order, channel.send))
    elif order["do"] == "free":
        leftovers.free(place, order["vm"])
        _reply(channel, {})
    elif order["do"] == "delete":
        _delete(place, order, channel)
    elif order["do"] == "claim" or order["do"] == "upload" or order["do"] == "fetch":
        from vault.engine.buckets import carry_out

        _reply(channel, carry_out(order, channel.send))
    else:
        _reply(channel, _SHORT[order["do"]](place, order))


def _delete(place: Place, order: DeleteOrder, channel: Channel) -> None:
    name = order["vm"]
    try:
        result = archives.delete(
            place, name, order["backups"], order["min_age_days"], order["relies_on"]
        )
    except Repository.DoesNotExist:
        if order["backups"]:
            raise
        _reply(channel, {"deleted": [], "kept": {}})  # an import that has never copied anything
        return
    _reply(channel, result)
    compact(place, name)
    _keep_reserve(place)


def _keep_reserve(place: Place) -> None:
    """Do what takes longer than a caller waits."""
    if not place.is_remote:
        keep_reserve(place.url)


def _reply(channel: Channel, result: Any) -> None:
    channel.send({"event": "result", **result})


def _make(place: Place, _: Order) -> Any:
    targets.make(place)
    return {}


def _read_record(place: Place, order: RecordOrder) -> Any:
    return {"record": archives.read_record(place, order["vm"], order["backup"])}


def _keep_file(place: Place, order: KeepFileOrder) -> Any:
    data = base64.b64decode(order["data"])
    return targets.keep_file(place, order["kind"], order["name"], data, order["rule"])


def _find_leftovers(place: Place, _: Order) -> Any:
    leftovers.find(place)
    return {}


def _read_file(place: Place, order: ReadFileOrder) -> Any:
    data = targets.read_file(place, order["kind"], order["name"])
    return {"data": base64.b64encode(data).decode()}


def _version(_: Place, __: Order) -> Any:
    return {"version": borg.__version__}


_SHORT: dict[str, Callable[[Place, Any], Any]] = {
    "make": _make,
    "version": _version,
    "adopt": lambda place, _: targets.adopt(place),
    "survey": lambda place, _: targets.survey(place),
    "check": lambda place, _: targets.check(place),
    "record": _read_record,
    "find_leftovers": _find_leftovers,
    "keep_file": _keep_file,
    "read_file": _read_file,
}
