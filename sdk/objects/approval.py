"""Limits an update to what its plan has shown, although the object may have changed since."""

from __future__ import annotations

from collections.abc import Sequence
from copy import deepcopy
from typing import Any

from ..errors import ClientError
from .differences import Difference, Effect
from .inventory import Inventory
from .kind import Kind
from .shapes import FieldPath, Fields, value_at
from .vms import POWER, RESTART_LABEL

_LABELS: FieldPath = ("labels",)


class ChangeRefused(ClientError):
    """A change is not allowed, or did not have its effect."""


def outdated(change: Difference) -> ChangeRefused:
    reason = change.reason or "has entries that the plan did not show"
    return ChangeRefused(f"has changed since the plan: plan again ({change.pointer}: {reason})")


class ApprovedChanges:
    """The differences of one object's plan, and the declared fields that they came from."""

    def __init__(
        self, inventory: Inventory, kind: Kind, fields: Fields, approved: Sequence[Difference]
    ) -> None:
        self._inventory = inventory
        self._kind = kind
        self._fields = fields
        self._planned = {change.path: change for change in approved}
        self._effects = {Effect.IN_PLACE, *(change.effect for change in approved)}
        # The labels of other kinds are selectors, and a mix of two could select anything.
        self._labels = self._planned.get(_LABELS) if kind.name == "vm" else None

    def pending(self, view: Fields, *, is_untouched: bool) -> tuple[Fields, list[Difference]]:
        """Return the fields for the next request, and the approved differences that remain.

        A request may repeat fields besides those that it changes. So the returned fields have the
        object's own values wherever no change is approved. ``is_untouched``: the update has not
        changed the object yet. Raises ChangeRefused.
        """
        paths = set(self._planned)
        # Without the caller's own record, a secret can only differ as a whole.
        paths |= {path[:1] for path in paths if path[0] in self._kind.secrets}
        if RESTART_LABEL in view.get("labels", ()):
            paths.add(POWER)
        fields, pending = deepcopy(self._with_others_labels(view)), []
        for change in self._kind.compare(self._inventory, deepcopy(fields), view):
            # Changing the list of NICs moves the remaining ones to other indexes.
            if change.path in paths or change.path[:2] in paths:
                if self._exceeds_plan(change, is_untouched=is_untouched):
                    raise outdated(change)
                pending.append(change)
            elif not any(path[: len(change.path)] == change.path for path in paths):
                parent = value_at(fields, change.path[:-1])
                if isinstance(parent, dict):
                    parent[change.path[-1]] = change.old
        return fields, pending

    def _with_others_labels(self, view: Fields) -> Fields:
        """Return the fields with the present value of each label that the plan does not change."""
        if self._labels is None:
            return self._fields
        old, new = self._labels.old, self._labels.new or {}
        keys = (old.keys() | view["labels"].keys()) - {RESTART_LABEL}
        kept = {key: view["labels"].get(key) for key in keys if old.get(key) == new.get(key)}
        return self._fields | {"labels": (self._fields["labels"] or {}) | kept}

    def _exceeds_plan(self, change: Difference, *, is_untouched: bool) -> bool:
        if change.effect not in self._effects:
            return True
        path = change.path
        if path == POWER or path[0] in self._kind.secrets or self._kind.is_nested_secret(path):
            return False
        planned = self._planned.get(path)
        if planned is None:
            return False  # A setting of a NIC, whose whole list is approved.
        is_merged = planned is self._labels
        # The reason names a side effect, and the old value says how much it takes away.
        if change.reason and change.effect is not Effect.STOP:
            return change.reason != planned.reason or not (is_merged or change.old == planned.old)
        # Lists that change by several requests get entries from the update itself.
        seen, present = _entries(planned.old), _entries(change.old)
        has_more = any(present.count(entry) > seen.count(entry) for entry in present)
        return is_untouched and has_more and not is_merged


def _entries(value: Any) -> list[Any]:
    if isinstance(value, dict):
        return list(value.items())
    return value if isinstance(value, list) else []
