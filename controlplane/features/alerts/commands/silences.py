"""Adds and ends silences: alerts that match one are not sent to people."""

from __future__ import annotations

import itertools
import re

from msgspec import Struct
from msgspec.structs import replace

from controlplane.commands.resources.library import delete_named, make_named
from controlplane.commands.transaction import Author, Transaction
from controlplane.commands.upgrade import HARDWARE_LEVEL, require_level
from shared.errors import StateConflict
from shared.records.alerts import SILENCES_MAX, Silence

# Leaves room for a number within the 63 characters of a name.
_STEM_MAX = 58


class AddSilence(Struct, frozen=True, kw_only=True, tag="add_silence"):
    """Returns the silence's id. Raises NameTaken, StateConflict, UpgradeUnfinished.

    ``silence`` is complete except for its id and its time. One without a name is named after what
    it matches.
    """

    silence: Silence
    by: Author

    def decide(self, transaction: Transaction) -> str:
        require_level(transaction, HARDWARE_LEVEL, "silences")
        if sum(1 for _ in transaction.all_of(Silence)) >= SILENCES_MAX:
            raise StateConflict(
                f"the limit of {SILENCES_MAX} silences is reached: remove one (novacron alert "
                "unsilence), or match more alerts with one"
            )
        named = replace(self.silence, name=self.silence.name or _free_name(transaction, self))
        return make_named(transaction, named, self.by)


class EndSilence(Struct, frozen=True, kw_only=True, tag="end_silence"):
    """Returns the silence's id. Raises NotFound."""

    silence_id: str
    by: Author

    def decide(self, transaction: Transaction) -> str:
        silence = transaction.resource(Silence, self.silence_id)
        return delete_named(transaction, silence, self.by)


class ForgetSilences(Struct, frozen=True, kw_only=True):
    """Deletes the silences that are over. Returns how many."""

    by: Author

    def decide(self, transaction: Transaction) -> int:
        over = [each for each in transaction.all_of(Silence) if each.until <= transaction.now]
        for silence in over:
            transaction.delete(Silence, silence.id)
            transaction.event("silence.ended", silence.id, self.by, name=silence.name)
        return len(over)


def _free_name(transaction: Transaction, new: AddSilence) -> str:
    """Return a name such as ``node-silent-n1``, with a number if it is taken."""
    match = new.silence.match
    first = [match[label] for label in ("rule", "severity") if label in match]
    others = [match[label] for label in sorted(match) if match[label] not in first]
    words = re.sub(r"[^a-z0-9.]+", "-", "-".join((*first, *others)).lower())
    stem = words.strip("-.")[:_STEM_MAX].strip("-.") or "silence"
    names = itertools.chain((stem,), (f"{stem}-{number}" for number in itertools.count(2)))
    return next(name for name in names if transaction.by_name(Silence, name) is None)
