"""Sums up any number of events in one line for a chat, in bounded memory. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from datetime import datetime, timedelta

from msgspec.structs import replace

from controlplane.features.alerts.chat import TEXT_CHARS_MAX
from controlplane.features.webhooks.event_text import (
    EVENTS_PAGE,
    is_problem,
    kind_in_words,
    page_of,
    period,
    predicate_of,
    subject_of,
    with_parameter,
)
from shared.records.history_entries import Event
from shared.records.webhooks import GAP

# More are counted. Creating and starting a VM makes about five.
IN_WORDS_MAX = 10
# The same for bad news among events that are counted.
BAD_IN_WORDS_MAX = 2
KINDS_MAX = 500
KINDS_SHOWN_MAX = 6
# A chat shows when a message came: an older event needs its own time.
LATE = timedelta(minutes=2)
# As the console's URLs write it.
EVERY_TENANT = "*"


class Digest:
    """``first`` has the first events, and ``count`` counts all."""

    def __init__(self) -> None:
        self.count = 0
        self.first: list[Event] = []
        self._bad: list[Event] = []
        self._gap: Event | None = None
        self._tenant = ""
        self._kinds: Counter[str] = Counter()
        self._times: tuple[datetime, datetime] | None = None

    def add(self, event: Event) -> None:
        self.count += 1
        if event.tenant:
            self._tenant = event.tenant if self._tenant in ("", event.tenant) else EVERY_TENANT
        if len(self.first) < IN_WORDS_MAX:
            self.first.append(event)
        if event.kind == GAP:
            self._add_gap(event)
        elif len(self._bad) < BAD_IN_WORDS_MAX and is_problem(event.kind):
            self._bad.append(event)
        if event.kind in self._kinds or len(self._kinds) < KINDS_MAX:
            self._kinds[event.kind] += 1
        since, until = self._times or (event.at, event.at)
        self._times = min(since, event.at), max(until, event.at)

    def line(self, names: Mapping[str, str], now: datetime) -> tuple[str, str]:
        """Return the text, and the path of its page; ``names`` is as in ``subject_of``."""
        assert self._times is not None, "a message has an event"
        if self.count <= IN_WORDS_MAX:
            text = _sentences(self.first, names)
            if now - self._times[0] > LATE and self._gap is None:
                text += f", {period(*self._times)}"
            if len(text) <= TEXT_CHARS_MAX:
                is_one = len({each.object for each in self.first}) == 1
                return text, self.page(names, page_of(self.first[-1]) if is_one else EVENTS_PAGE)
        text = self.counts()
        return f"{text}. {_sentences(self._bad, names)}" if self._bad else text, self.page(names)

    def page(self, names: Mapping[str, str], path: str = EVENTS_PAGE) -> str:
        """Return a page in the tenant of the events, or in all tenants if they are of several."""
        return with_parameter(path, "tenant", names.get(self._tenant, self._tenant))

    def counts(self) -> str:
        """Return a text that has nothing which a user has chosen; bad news come first."""
        assert self._times is not None, "a message has an event"
        kinds = sorted(self._kinds.items(), key=lambda it: (not is_problem(it[0]), -it[1], it[0]))
        shown = kinds[:KINDS_SHOWN_MAX]
        parts = [f"{kind_in_words(kind)} ({count:,})" for kind, count in shown]
        if others := self.count - sum(count for _, count in shown):
            parts.append(f"{others:,} more")
        events = "1 event" if self.count == 1 else f"{self.count:,} events"
        text = f"{events} {period(*self._times)}: {', '.join(parts)}"
        return text if self._gap is None else f"{text}. {_sentences([self._gap], {})}"

    def _add_gap(self, event: Event) -> None:
        """Keep one gap that covers all."""
        known = (self._gap or event).data
        since, until = min(known["from"], event.data["from"]), max(known["to"], event.data["to"])
        self._gap = replace(event, data={"from": since, "to": until})


def _sentences(events: list[Event], names: Mapping[str, str]) -> str:
    """Return a sentence for each object, such as "VM web was created, starts and runs"."""
    predicates: dict[tuple[str, str], list[str]] = {}
    for event in events:
        key = event.object, subject_of(event, names)
        predicates.setdefault(key, []).append(predicate_of(event, names))
    return ". ".join(
        f"{subject[:1].upper()}{subject[1:]} {', '.join(before)}{' and ' if before else ''}{last}"
        for (_, subject), (*before, last) in predicates.items()
    )
