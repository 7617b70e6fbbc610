/** Events as they come. Pausing holds the list still; nothing is lost meanwhile. */

import { h, useEffect, useMemo, useState } from "../../../vendor/ui.js";
import { get, isAborted } from "../../core/api.js";
import { place, setQuery } from "../../core/router.js";
import { filter, parse, searchWarning, withGroup } from "../../core/search.js";
import { EVENTS_MAX, events } from "../../core/stream.js";
import { Button } from "../../parts/button.js";
import { EventLine, eventText } from "../../parts/events.js";
import { ListTools } from "../../parts/grid.js";
import { Empty, Loading, ProblemBand } from "../../parts/page.js";

/** @import { EventView } from "../../api" */

/** As many as the API gives at once. */
const LAST = 500;
const SHOWN_STEP = 200;
const TYPING_MS = 300;

/** @type {Record<string, (event: EventView) => unknown>} */
const FIELDS = {
  kind: (event) => [...withGroup(event.kind), event.object_kind],
  object: (event) => [event.object_name, event.object],
  by: (event) => event.by,
};

export function Events() {
  const search = place.value.query.get("q") ?? "";
  const { listed, upTo, problem, reload } = useListed(search);
  const [held, setHeld] = useState(/** @type {EventView[] | null} */ (null));
  const [count, setCount] = useState(SHOWN_STEP);
  const news = events.value;
  const all = useMemo(() => {
    const test = filter(search, FIELDS, (event) =>
      [event.kind, event.object_name, event.object, event.by, eventText(event)].join(" "),
    );
    const ids = new Set();
    return [...news, ...(listed ?? [])]
      .filter((event) => test(event) && !ids.has(event.id) && ids.add(event.id))
      .sort((one, other) => other.seq - one.seq);
  }, [news, listed, search]);
  useEffect(() => setHeld(null), [search]);
  // The page keeps only the newest events of the stream: the list has to reach up to them.
  const oldest = news.at(-1)?.seq ?? 0;
  const hasGap = listed !== null && news.length >= EVENTS_MAX && oldest > upTo;
  useEffect(() => {
    if (hasGap) reload();
  }, [hasGap]);
  const shown = held ?? all;
  const missed = held ? all.length - held.length : 0;
  return h(
    "div",
    null,
    h(
      ListTools,
      {
        value: search,
        warning: searchWarning(search, FIELDS, listed ?? []),
        label: "Search events",
        hint: "Search, such as: kind:vm.migrated object:web-1",
        onChange: (q) => setQuery({ q }),
      },
      h(
        Button,
        {
          icon: held ? "run" : "pause",
          pressed: held !== null,
          onClick: () => setHeld(held ? null : all),
        },
        held ? `Resume${missed ? ` (${missed} new)` : ""}` : "Pause",
      ),
    ),
    h(ProblemBand, { problem, retry: reload }),
    !listed && !problem && !shown.length && h(Loading, { rows: 6 }),
    listed &&
      !shown.length &&
      h(Empty, null, search ? `No event matches ${search}` : "No events yet."),
    h(
      "ul",
      { class: "events", "aria-label": "Events" },
      shown.slice(0, count).map((event) => h(EventLine, { key: event.id, event })),
    ),
    shown.length > count && h(Button, { onClick: () => setCount(count + SHOWN_STEP) }, "Show more"),
  );
}

/**
 * Read the latest events that match; the stream brings later ones.
 * @param {string} search
 */
function useListed(search) {
  const [{ listed, upTo }, setListed] = useState({
    listed: /** @type {EventView[] | null} */ (null),
    upTo: 0,
  });
  const [problem, setProblem] = useState(
    /** @type {import("../../core/api.js").ApiProblem | null} */ (null),
  );
  const [again, setAgain] = useState(0);
  const wanted = JSON.stringify(conditions(search));
  useEffect(() => {
    const ending = new AbortController();
    const read = () => {
      const newest = events.peek()[0]?.seq ?? 0;
      return get("/events", { ...JSON.parse(wanted), last: LAST }, ending.signal).then(
        (page) => {
          setListed({ listed: page.items, upTo: newest });
          setProblem(null);
        },
        (error) => {
          if (!isAborted(error)) setProblem(error);
        },
      );
    };
    const timer = setTimeout(read, listed ? TYPING_MS : 0);
    return () => {
      clearTimeout(timer);
      ending.abort();
    };
  }, [wanted, again]);
  return { listed, upTo, problem, reload: () => setAgain(again + 1) };
}

/**
 * Return the parts of a search that the API understands: whole kinds, and one object.
 * @param {string} search
 * @param {string} kinds the name of the API's parameter
 */
export function conditions(search, kinds = "kind") {
  /** @type {Record<string, string[]>} */
  const found = {};
  for (const { field, value, isNot } of parse(search)) {
    // A kind that is still being typed is looked for in the latest ones of all kinds.
    const isWhole = /^[a-z0-9_]+\.(\*|[a-z0-9_]+)$/.test(value);
    if (isNot || value.includes(",")) continue;
    if (field === kinds && isWhole) found[kinds] = [...(found[kinds] ?? []), value];
    else if (field === "object" && !value.endsWith("*"))
      found.object = [...(found.object ?? []), value];
  }
  return found;
}
