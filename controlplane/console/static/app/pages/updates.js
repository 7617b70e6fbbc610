/** Rolling updates of nodes: each run with the progress of its nodes, the newest first. */

import { h, useEffect } from "../../vendor/ui.js";
import { Move } from "../actions/drain_progress.js";
import { uncordon } from "../actions/node_cordon.js";
import { RollDialog } from "../actions/roll.js";
import { newKey, send } from "../core/api.js";
import { duration, fullTime, sentence } from "../core/format.js";
import { nodePath } from "../core/router.js";
import { forbidden } from "../core/session.js";
import { table } from "../core/store.js";
import { isEnded } from "../core/stream.js";
import { Badge } from "../parts/badge.js";
import { Button } from "../parts/button.js";
import { tableAnswer } from "../parts/listing.js";
import { attempt } from "../parts/notices.js";
import { ask, openDialog } from "../parts/overlay.js";
import {
  Ago,
  Band,
  Card,
  Command,
  Empty,
  Loading,
  PageHead,
  ProblemBand,
  Words,
} from "../parts/page.js";
import { Table } from "../parts/table.js";
import { NodeTabs } from "./node/words.js";

/** @import { MaintenanceRunView, RunNodeView } from "../api" */
/** @typedef {[import("../parts/badge.js").Look, string]} Word */

// A new stage causes no event.
const POLL_MS = 2000;

/** By a run's state, or a node's outcome or stage. @type {Record<string, Word>} */
const WORDS = {
  running: ["moving", "In progress"],
  stopped: ["warn", "Stopped"],
  succeeded: ["good", "Done"],
  pending: ["idle", "Waiting"],
  cancelled: ["idle", "Cancelled"],
  skipped: ["idle", "Skipped"],
  updated: ["good", "Updated"],
  not_evacuated: ["bad", "Not evacuated"],
  unverified: ["warn", "Unverified"],
  failed: ["bad", "Failed"],
};

export default function Updates() {
  const found = table("maintenance-run");
  const { data, problem } = tableAnswer(found);
  const reload = () => void found.refresh();
  const runs = found.all().sort((one, other) => (one.id < other.id ? 1 : -1));
  const isActive = runs.some((run) => run.is_active);
  useEffect(() => {
    const timer = isActive ? setInterval(reload, POLL_MS) : undefined;
    return () => clearInterval(timer);
  }, [isActive]);
  const [latest, ...earlier] = runs;
  const start = h(
    Button,
    {
      look: "primary",
      not: forbidden("maintenance-runs:write") || (isActive ? "another run is active" : ""),
      onClick: () => openDialog((close) => h(RollDialog, { close })),
    },
    "Update nodes…",
  );
  return [
    h(PageHead, { title: "Nodes", command: "novacron cluster roll --list", actions: start }),
    h(NodeTabs, { open: "updates" }),
    h(ProblemBand, { problem, retry: reload }),
    !data && !problem && h(Loading, {}),
    data &&
      !latest &&
      h(Empty, null, "No updates yet. A rolling update evacuates, updates and checks each node."),
    latest && h(Card, { title: h(Title, { run: latest }) }, h(Run, { run: latest, reload })),
    earlier.length > 0 &&
      h(
        Card,
        { title: "History" },
        earlier.map((run) =>
          h(
            "details",
            { key: run.id, class: "balance-run", open: run.is_active },
            h("summary", null, h(Title, { run })),
            h(Run, { run, reload }),
          ),
        ),
      ),
  ];
}

/** @param {{state: string}} props */
function State({ state }) {
  const [look, word] = WORDS[state] ?? ["moving", sentence(state)];
  return h(Badge, { look }, word);
}

/** @param {{run: MaintenanceRunView}} props */
function Title({ run }) {
  const started = [h(Ago, { at: run.created_at }), ` · by ${run.by}`];
  return [`${run.name} `, h(State, run), " ", h("small", { class: "quiet" }, started)];
}

/** @param {{run: MaintenanceRunView, reload: () => void}} props */
function Run({ run, reload }) {
  const { has_command, has_check, until } = run.options;
  const updated = run.nodes.filter((node) => node.outcome === "updated").length;
  const isOpen = run.state === "running" || run.state === "stopped";
  const hasCommands = has_command || has_check;
  const line = `novacron cluster roll --resume ${run.name}`;
  const order = { until: until && Date.parse(until) > Date.now() ? until : null };
  const not = forbidden("maintenance-runs:write");
  const resume = () =>
    attempt(`Resume ${run.name}`, () =>
      send("POST", `/maintenance-runs/${run.id}/actions/resume`, order),
    ).then(reload);
  return h(
    "div",
    { class: "roll" },
    h(
      "div",
      { class: "drain-bar" },
      h("progress", { max: run.nodes.length, value: updated, "aria-label": `Run ${run.name}` }),
      h("strong", null, `${updated} of ${run.nodes.length} updated`),
      until && isOpen && h("span", { class: "quiet" }, `no node begins after ${fullTime(until)}`),
      run.state === "stopped" && !hasCommands && h(Button, { not, onClick: resume }, "Resume"),
      isOpen && h(Button, { not, onClick: () => cancel(run, reload) }, "Cancel run…"),
    ),
    run.reason && h(Band, { look: isOpen ? "warn" : "info" }, h(Words, { text: run.reason })),
    isOpen &&
      hasCommands &&
      (!run.is_attached || run.state === "stopped") &&
      h(
        Band,
        { look: "info", actions: h(Command, { text: line }) },
        "Its commands run in a terminal. Continue there: ",
        h("code", null, line),
      ),
    h(
      Table,
      { wraps: true, titles: ["Node", "Stage", "Detail", "Time"], label: `Nodes of ${run.name}` },
      run.nodes.map((node) => h(Line, { key: node.node, run, node })),
    ),
  );
}

/** @param {{run: MaintenanceRunView, node: RunNodeView}} props */
function Line({ run, node }) {
  const { name, stage, detail, began_at: began, ended_at: ended } = node;
  const row = table("node").rows.get(node.node)?.value;
  const onClick = () => row && uncordon(row);
  return h(
    "tr",
    null,
    h("th", { scope: "row" }, row ? h("a", { href: nodePath(row) }, name) : name),
    h("td", null, h(State, { state: stage ?? node.outcome })),
    h(
      "td",
      null,
      detail && [stage && stage !== "failed" ? `Waiting: ${detail}` : sentence(detail), " "],
      node.summary && [sentence(node.summary), " "],
      node.drain && h(Evacuation, { id: node.drain }),
      stage === "updating" &&
        !run.options.has_command &&
        h(Button, { not: forbidden("nodes:write"), onClick }, `${name} is updated`),
    ),
    h(
      "td",
      { class: "quiet" },
      began &&
        (ended ? duration((Date.parse(ended) - Date.parse(began)) / 1000) : h(Ago, { at: began })),
    ),
  );
}

/** The migrations of a node's drain, and the guests that it waits for. @param {{id: string}} props */
function Evacuation({ id }) {
  const operations = table("operation");
  const open = operations.all().filter((operation) => !isEnded(operation));
  const journal = open.find((operation) => operation.id === id)?.details;
  return h(
    "ul",
    { class: "moves" },
    open.map((move) => move.parent === id && h(Move, { key: move.id, operation: move })),
    journal?.type === "drain" &&
      journal.left.map((vm) => h("li", null, `${vm.name}: ${vm.reason}`)),
  );
}

/** @param {MaintenanceRunView} run @param {() => void} reload */
function cancel(run, reload) {
  const key = newKey();
  ask({
    title: `Cancel ${run.name}?`,
    text:
      "No further node begins, and the run cannot be resumed. A command that is running " +
      "finishes. Nodes return once they are healthy, and the VMs that were shut down start again.",
    verb: "Cancel the run",
    run: () => send("POST", `/maintenance-runs/${run.id}/actions/cancel`, {}, { key }).then(reload),
  });
}
