/** The list of nodes: their state, allocated capacity and fencing. */

import { h, useMemo } from "../../vendor/ui.js";
import { joinNode, nodeActions } from "../actions/node.js";
import { watchdogActions } from "../actions/watchdog.js";
import { counted, gib, mib } from "../core/format.js";
import { useKeys } from "../core/keys.js";
import { nodePath, place, setQuery } from "../core/router.js";
import { filter, labelTexts, searchWarning } from "../core/search.js";
import { forbidden, may } from "../core/session.js";
import { table } from "../core/store.js";
import { Labels, NodeState } from "../parts/badge.js";
import { Button } from "../parts/button.js";
import { inHealthScope } from "../parts/events.js";
import { grid, ListTools, sorted } from "../parts/grid.js";
import { Icon } from "../parts/icon.js";
import { openMenu } from "../parts/overlay.js";
import { Empty, Facts, Lazy, Loading, Meter, PageHead, ProblemBand } from "../parts/page.js";
import { NextFull } from "./forecast/next_full.js";
import { NodeTabs, powerWord, roomOf, roomText, stateWord, whyText } from "./node/words.js";

/** @import { NodeRow } from "../api" */
/** @typedef {import("../parts/grid.js").Column<NodeRow>} Column */

/** Fields that can be searched, by the word before the colon. */
/** @type {Record<string, (node: NodeRow) => unknown>} */
const FIELDS = {
  name: (node) => node.name,
  state: (node) => [
    stateWord(node),
    node.cordoned && "cordoned",
    node.needs_reboot && "needs-reboot",
    !node.off_at && node.state,
  ],
  label: (node) => labelTexts(node.labels),
  pool: (node) => node.pools.map((pool) => pool.name),
  release: (node) => node.agent_version,
  power: (node) => [...powerWord(node).text.split(", "), powerWord(node).alias],
};
const HINT = "Search, e.g. n1 state:unreachable label:zone=a pool:fast";

/** @type {Column[]} */
const COLUMNS = [
  {
    id: "name",
    title: "Name",
    width: "minmax(70px, 1fr)",
    order: (node) => node.name,
    cell: (node) => h("a", { href: nodePath(node) }, node.name),
  },
  {
    id: "state",
    title: "State",
    width: "minmax(120px, 5fr)",
    order: (node) => stateWord(node),
    cell: (node) => h(State, { node }),
  },
  {
    id: "cpu",
    title: "CPU allocated",
    width: "116px",
    order: (node) => node.allocated.vcpus / (node.vcpus || 1),
    cell: (node) => roomOf(node, "vcpus"),
  },
  {
    id: "memory",
    title: "RAM allocated",
    width: "116px",
    order: (node) => node.allocated.memory_mib / (node.memory_mib || 1),
    cell: (node) => roomOf(node, "memory_mib"),
  },
  {
    id: "pools",
    title: "Fullest pool",
    from: 750,
    width: "88px",
    order: (node) => fullest(node)?.part ?? 0,
    cell: (node) => h(Pool, { node }),
  },
  {
    id: "vms",
    title: "VMs",
    width: "46px",
    right: true,
    order: (node) => node.allocated.vms,
    cell: (node) =>
      h(
        "a",
        { href: vmsPath(node), "aria-label": `VMs of ${node.name}: ${node.allocated.vms}` },
        node.allocated.vms,
      ),
  },
  {
    id: "power",
    title: "Fencing",
    from: 650,
    width: "86px",
    order: (node) => powerWord(node).text,
    cell: (node) => h(Power, { node }),
  },
  {
    id: "labels",
    title: "Labels",
    from: 900,
    width: "minmax(72px, 2fr)",
    cell: (node) => h(Labels, { labels: node.labels }),
  },
  {
    id: "release",
    title: "Version",
    from: 900,
    width: "62px",
    order: (node) => node.agent_version,
    cell: (node) => node.agent_version || "–",
  },
];

/** Columns for which there is room beside the panel, which has all the others. */
const BESIDE = new Set(["name", "state", "cpu", "memory", "vms"]);

export default function Nodes() {
  const isUpdates = place.value.query.get("tab") === "updates";
  return isUpdates ? h(Lazy, { load: () => import("./updates.js") }) : h(NodeList, {});
}

function NodeList() {
  const nodes = table("node");
  const { query } = place.value;
  const search = query.get("q") ?? "";
  const sort = query.get("sort") ?? "name";
  const open = query.get("open") ?? "";
  const all = nodes.all();
  const shown = useMemo(() => {
    const test = filter(search, FIELDS, (node) =>
      [node.name, node.id, node.address, node.cordon_reason, ...labelTexts(node.labels)].join(" "),
    );
    return sorted(all.filter(test), COLUMNS, sort);
  }, [all, search, sort]);
  const found = open ? nodes.find(open) : undefined;
  // What the search hides is not open: nobody would see what happens to it.
  const current = shown.some((node) => node.id === found?.id) ? found : undefined;
  const act = (/** @type {string[]} */ ...ids) =>
    current &&
    nodeActions(current)
      .find((each) => ids.includes(each.id) && !each.not)
      ?.run?.();
  useKeys(
    [
      { keys: "n", does: "Add node", run: joinNode },
      { keys: "d", does: "Drain the node", run: () => act("drain") },
      { keys: "u", does: "Cordon or uncordon the node", run: () => act("cordon", "uncordon") },
    ],
    [current],
  );
  const join = h(
    Button,
    { look: "primary", icon: "plus", not: forbidden("nodes:write"), onClick: () => joinNode() },
    all.length ? "Add node" : "Add the first node",
  );
  const actions = all.length > 0 && [all.some((node) => node.watchdog) && h(Watchdogs, {}), join];
  return h(
    "div",
    { class: "list-page nodes" },
    h(PageHead, { title: "Nodes", command: "novacron node ls", actions }),
    all.length > 0 && h(NodeTabs, { open: "nodes" }),
    all.length > 0 && may("nodes:read") && h(NextFull, {}),
    all.length > 0 &&
      h(ListTools, {
        value: search,
        label: "Search nodes",
        hint: HINT,
        warning: searchWarning(search, FIELDS, all),
        onChange: (q) => setQuery({ q }),
      }),
    all.length > 0 && h(Counts, { shown, total: all.length }),
    h(ProblemBand, { problem: nodes.problem.value, retry: () => nodes.reload() }),
    nodes.state.value === "loading" && !all.length && h(Loading, {}),
    nodes.state.value === "ready" &&
      !all.length &&
      h(Empty, { action: join }, "There are no nodes yet. Nodes are the servers that run VMs."),
    all.length > 0 &&
      !shown.length &&
      h(
        Empty,
        { action: h(Button, { onClick: () => setQuery({ q: "" }) }, "Clear search") },
        `No node matches ${search}`,
      ),
    shown.length > 0 &&
      h(
        "div",
        { class: current ? "with-panel" : "without-panel" },
        grid({
          label: "Nodes",
          rows: shown,
          live: (id) => nodes.rows.get(id)?.value,
          columns: current ? COLUMNS.filter((each) => BESIDE.has(each.id)) : columnsFor(all),
          sort,
          onSort: (next) => setQuery({ sort: next === "name" ? "" : next }),
          href: nodePath,
          onFocusRow: (node) => setQuery({ open: node?.name ?? "" }),
        }),
        current && h(Panel, { node: current, close: () => setQuery({ open: "" }) }),
      ),
  );
}

/** Fencing has two words for a node with power devices and a watchdog. @param {NodeRow[]} all */
function columnsFor(all) {
  if (!all.some((node) => powerWord(node).text.includes(","))) return COLUMNS;
  return COLUMNS.map((column) =>
    column.id === "power" ? { ...column, width: "minmax(86px, 140px)" } : column,
  );
}

function Watchdogs() {
  return h(
    Button,
    { opens: true, onClick: (event) => openMenu(event, watchdogActions(), "Watchdogs") },
    "Watchdogs",
  );
}

/** @param {NodeRow} node */
function vmsPath(node) {
  return inHealthScope(`${nodePath(node)}?tab=vms`);
}

/**
 * The state of a node, and the reason where it is not simply ready.
 * @param {{node: NodeRow}} props
 */
function State({ node }) {
  const why = whyText(node);
  return h(
    "span",
    { title: why },
    h(NodeState, { node }),
    why && h("span", { class: "node-why" }, ` ${why}`),
  );
}

/** @param {NodeRow} node */
function fullest(node) {
  return node.pools
    .filter((pool) => pool.capacity_gib > 0)
    .map((pool) => ({ ...pool, part: 1 - pool.free_gib / pool.capacity_gib }))
    .sort((one, other) => other.part - one.part)[0];
}

/** @param {{node: NodeRow}} props */
function Pool({ node }) {
  const pool = fullest(node);
  if (!pool) return h("span", { class: "quiet" }, "–");
  return h(Meter, {
    value: pool.capacity_gib - pool.free_gib,
    max: pool.capacity_gib,
    label: `Pool ${pool.name} of ${node.name}`,
    text: poolTexts(node).join("\n"),
  });
}

/** @param {NodeRow} node @returns {string[]} */
function poolTexts(node) {
  return node.pools.map(
    (pool) =>
      `${pool.name}: ${gib(pool.free_gib)} of ${gib(pool.capacity_gib)} free${pool.shared ? ", shared" : ""}`,
  );
}

/** @param {{node: NodeRow}} props */
function Power({ node }) {
  const { text, look, title } = powerWord(node);
  return h(
    "a",
    { class: `power-word ${look}`, href: `${nodePath(node)}?tab=power`, title },
    look && h(Icon, { name: look === "good" ? "check" : "alert" }),
    text,
  );
}

/** @param {{shown: NodeRow[], total: number}} props */
function Counts({ shown, total }) {
  const counts = new Map();
  for (const node of shown) {
    const word = stateWord(node);
    counts.set(word, (counts.get(word) ?? 0) + 1);
  }
  const cordoned = shown.filter((node) => node.cordoned).length;
  if (cordoned) counts.set("cordoned", cordoned);
  const outdated = shown.filter((node) => node.needs_reboot).length;
  if (outdated) counts.set("reboot needed", outdated);
  const parts = Array.from(counts, ([word, count]) => `${word} ${count}`);
  const first = shown.length === total ? counted(total, "node") : `${shown.length} of ${total}`;
  return h("p", { class: "list-counts", "aria-live": "polite" }, [first, ...parts].join(" · "));
}

/**
 * What the list's row has no room for, and the actions.
 * @param {{node: NodeRow, close: () => void}} props
 */
function Panel({ node, close }) {
  const actions = nodeActions(node);
  const usual = actions.filter((each) => !each.not && !each.danger).slice(0, 3);
  const why = whyText(node);
  const trouble = node.state !== "ready" && stateWord(node) !== "updating";
  return h(
    "aside",
    { class: "panel", "aria-label": node.name },
    h(
      "header",
      null,
      h("h2", null, h("a", { href: nodePath(node) }, node.name)),
      h(Button, { look: "quiet", icon: "cross", label: "Close", onClick: close }),
    ),
    h("p", null, h(NodeState, { node }), why && ` ${why}`),
    trouble &&
      h("p", null, h("a", { class: "button primary", href: nodePath(node) }, "Troubleshoot")),
    h(Facts, {
      facts: [
        ["VMs", h("a", { href: vmsPath(node) }, counted(node.allocated.vms, "VM"))],
        ["CPU allocated", node.vcpus !== null && roomText(node, "vcpus")],
        ["RAM allocated", node.memory_mib !== null && roomText(node, "memory_mib")],
        ["Pools", poolTexts(node).map((text) => h("div", null, text))],
        ["Hardware", node.machine && `${node.machine.cpus} CPUs · ${mib(node.machine.memory_mib)}`],
        [
          "Guests",
          node.virtualization === "kvm" ? "KVM" : node.virtualization && "emulated (slow)",
        ],
        ["Fencing", powerWord(node).text],
        ["Address", node.address],
      ],
    }),
    h(Labels, { labels: node.labels }),
    h(
      "div",
      { class: "panel-actions" },
      usual.map((each) =>
        h(Button, { key: each.id, icon: each.icon, onClick: each.run }, each.label),
      ),
      h(Button, { opens: true, onClick: (event) => openMenu(event, actions, node.name) }, "More"),
    ),
  );
}
