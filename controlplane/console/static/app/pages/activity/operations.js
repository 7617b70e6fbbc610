/** Operations with their steps and progress; what a drain moves stands below it. */

import { h, useMemo, useState } from "../../../vendor/ui.js";
import { CancelButton, DrainProgress, figuresOf } from "../../actions/drain_progress.js";
import { drain } from "../../actions/node.js";
import { bytes, duration, fullTime, time } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { remedy } from "../../core/remedies.js";
import { place, setQuery } from "../../core/router.js";
import { filter, searchWarning, withGroup } from "../../core/search.js";
import { encryptedDisk, stepInWords } from "../../core/steps.js";
import { table } from "../../core/store.js";
import { isEnded, progress } from "../../core/stream.js";
import { OperationState } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { ListTools } from "../../parts/grid.js";
import { Ago, Empty, Loading, ProblemBand } from "../../parts/page.js";
import { Older, OPEN } from "./older.js";
import { Named, nodeName, verbOf } from "./words.js";

/** @import { OperationView, Problem } from "../../api" */
/** @typedef {Map<string, string>} Waits */

const SHOWN_STEP = 60;
const QUEUE_GAP_MS = 2000;
const QUEUE = { state: "running", limit: 500 };

/** @type {Record<string, (operation: OperationView) => unknown>} */
const FIELDS = {
  state: (each) => (OPEN.includes(each.state) ? ["open", each.state] : each.state),
  kind: (each) => withGroup(each.kind),
  target: (each) => [each.target_name, each.target],
  by: (each) => each.by,
};

export function Operations() {
  const operations = table("operation");
  // Their names stand in the lines below.
  table("node").all();
  const { query } = place.value;
  const search = query.get("q") ?? (query.get("state") ? `state:${query.get("state")}` : "");
  const [count, setCount] = useState(SHOWN_STEP);
  const [older, setOlder] = useState(/** @type {OperationView[]} */ ([]));
  const all = operations.all();
  const { roots, children } = useMemo(() => tree([...older, ...all], search), [all, older, search]);
  const shown = roots.slice(0, count);
  const waits = useWaits(all, operations.version.value);
  return h(
    "div",
    null,
    h(ListTools, {
      value: search,
      warning: searchWarning(search, FIELDS, operations.all()),
      label: "Search operations",
      hint: "Search, such as: state:open,failed kind:vm.migrate target:web-1",
      onChange: (q) => {
        setOlder([]);
        setQuery({ q, state: "" });
      },
    }),
    h(ProblemBand, { problem: operations.problem.value, retry: () => operations.reload() }),
    operations.state.value === "loading" && !all.length && h(Loading, { rows: 6 }),
    operations.state.value === "ready" && !roots.length && h(Nothing, { search }),
    h(
      "ul",
      { class: "operations", "aria-label": "Operations" },
      shown.map((each) =>
        h(Line, { key: each.id, operation: each, moves: children.get(each.id) ?? [], waits }),
      ),
    ),
    roots.length > count
      ? h(
          Button,
          { onClick: () => setCount(count + SHOWN_STEP) },
          `Show more (${roots.length - count})`,
        )
      : // With fewer rows than it keeps, the page has all.
        operations.rows.size >= (operations.source.keep ?? 0) &&
          h(Older, {
            key: search,
            search,
            known: [...all, ...older],
            add: (found) => setOlder([...older, ...found]),
          }),
  );
}

/**
 * Return what the migrations in the queue wait for, by their ids.
 * @param {OperationView[]} all
 * @param {number} version of the table of operations
 * @returns {Waits}
 */
function useWaits(all, version) {
  const isQueued = all.some((each) => each.kind === "vm.migrate" && each.phase === "admit");
  const path = isQueued ? /** @type {const} */ ("/migrations") : null;
  const { data } = useRead(path, [version], { query: QUEUE, gapMs: QUEUE_GAP_MS });
  return new Map(data?.items.map((each) => [each.id, each.waits_for]));
}

/** @param {{search: string}} props */
function Nothing({ search }) {
  if (!search)
    return h(Empty, null, "No operations yet. Long-running tasks and their progress appear here.");
  const clear = h(Button, { onClick: () => setQuery({ q: "", state: "" }) }, "Clear search");
  return h(Empty, { action: clear }, `No recent operation matches ${search}`);
}

/**
 * Return the operations to list, newest first, and those that each of them has started.
 * @param {OperationView[]} all
 * @param {string} search
 */
function tree(all, search) {
  const test = filter(search, FIELDS, (each) =>
    [each.id, each.kind, each.target_name, each.by, each.error?.code].join(" "),
  );
  const byId = new Map(all.map((each) => [each.id, each]));
  /** @type {Map<string, OperationView[]>} */
  const children = new Map();
  const roots = [];
  for (const each of all.sort((one, other) => (one.created_at < other.created_at ? 1 : -1))) {
    const parent = byId.get(each.parent ?? "");
    if (parent) children.set(parent.id, [...(children.get(parent.id) ?? []), each]);
    // One that stands below its parent is not listed a second time.
    if (test(each) && !(parent && test(parent))) roots.push(each);
  }
  return { roots, children };
}

/** @param {{operation: OperationView, moves: OperationView[], waits: Waits}} props */
function Line({ operation, moves, waits }) {
  const [isOpen, setOpen] = useState(false);
  const isOver = isEnded(operation);
  const isDrain = operation.kind === "node.drain";
  const took = (Date.parse(operation.updated_at) - Date.parse(operation.created_at)) / 1000;
  return h(
    "li",
    { class: "operation", "data-id": operation.id },
    h(
      "div",
      { class: "operation-head" },
      h(OperationState, { state: operation.state }),
      h(
        "span",
        { class: "operation-title" },
        `${encryptedDisk(operation) ? "Encrypt a disk of" : verbOf(operation.kind)} `,
        h(Named, {
          kind: operation.target_kind,
          id: operation.target,
          name: operation.target_name,
        }),
        h(Route, { operation }),
        operation.kind === "cluster.rebalance" && [
          " · ",
          h("a", { href: "/balance" }, "see Rebalancing"),
        ],
        operation.kind === "cluster.selftest" && [
          " · ",
          h("a", { href: "/cluster?tab=selftest" }, "see the report"),
        ],
      ),
      !isOver && !isDrain && h(Now, { operation, waits }),
      h(
        "span",
        { class: "quiet operation-when" },
        isOver
          ? [h(Ago, { at: operation.updated_at }), took >= 1 && ` · took ${duration(took)}`]
          : ["started ", h(Ago, { at: operation.created_at })],
        ` · by ${operation.by}`,
      ),
      !isOver && !isDrain && h(CancelButton, { operation }),
      h(Button, {
        look: "quiet",
        icon: isOpen ? "down" : "right",
        label: `${isOpen ? "Hide" : "Show"} the steps`,
        onClick: () => setOpen(!isOpen),
      }),
    ),
    // An open drain says the same in its own words.
    operation.error &&
      operation.state !== "cancelled" &&
      !(isDrain && isOpen) &&
      h(Fault, { error: operation.error }),
    isDrain && (!isOver || isOpen) && h(DrainProgress, { operation, onAgain: drain }),
    isOpen && h(Steps, { operation, moves, waits }),
  );
}

/** From where to where a VM moves. @param {{operation: OperationView}} props */
function Route({ operation }) {
  if (operation.details?.type !== "migration") return null;
  const { source, destination } = operation.details;
  const to = destination ? nodeName(destination) : "…";
  return h("span", { class: "quiet" }, ` ${nodeName(source)} → ${to}`);
}

/**
 * The step that is under way, with its figures.
 * @param {{operation: OperationView, waits: Waits}} props
 */
function Now({ operation, waits }) {
  const awaited = operation.phase === "admit" && waits.get(operation.id);
  const now = progress.value.get(operation.id);
  const figures = now?.progress ?? operation.progress;
  return h(
    "span",
    { class: "operation-now" },
    stepInWords(operation.phase, operation.kind),
    figures &&
      h("progress", { max: 100, value: figures.percent, "aria-label": verbOf(operation.kind) }),
    h(
      "span",
      { class: "quiet" },
      awaited ? `waiting for ${awaited}` : figuresOf(figures) || now?.detail,
    ),
  );
}

/** @param {{error: Problem}} props */
function Fault({ error }) {
  const todo = remedy(error);
  const errors = error.errors ?? [];
  return h(
    "div",
    { class: "operation-fault" },
    h("p", null, h("code", null, error.code), ` ${error.detail || error.title}`),
    errors.length > 0 &&
      h(
        "ul",
        null,
        errors
          .slice(0, 10)
          .map((each) =>
            h("li", null, h("strong", null, each.pointer.split("/").at(-1)), ` ${each.message}`),
          ),
      ),
    todo && h("p", null, h("strong", null, "Fix: "), todo),
  );
}

/** @param {{operation: OperationView, moves: OperationView[], waits: Waits}} props */
function Steps({ operation, moves, waits }) {
  const latest = isEnded(operation) ? null : progress.value.get(operation.id);
  const copied = latest?.progress.copied ?? operation.copied;
  return h(
    "div",
    { class: "operation-more" },
    h(
      "ol",
      { class: "operation-steps" },
      operation.steps.map((step) =>
        h(
          "li",
          { class: step.state },
          `${stepInWords(step.name, operation.kind)}: ${step.state}`,
          step.at && h("time", { class: "quiet", title: fullTime(step.at) }, ` ${time(step.at)}`),
        ),
      ),
    ),
    copied &&
      h(
        "p",
        null,
        `Copied: ${bytes(copied.bytes_read)} read, ${bytes(copied.bytes_sent)} sent, `,
        `${bytes(copied.bytes_skipped)} skipped`,
      ),
    operation.notes.map((note) => h("p", { key: note }, note)),
    moves.length > 0 &&
      h(
        "ul",
        { class: "operations", "aria-label": "Child operations" },
        moves.map((each) => h(Line, { key: each.id, operation: each, moves: [], waits })),
      ),
    h("p", { class: "quiet" }, h("code", null, operation.id)),
    operation.trace && h("p", { class: "quiet" }, "Trace ", h("code", null, operation.trace)),
  );
}
