/** One node: first what is wrong and what to do, then what it has, runs and did. */

import { h } from "../../vendor/ui.js";
import { nodeActions } from "../actions/node.js";
import { useKeys } from "../core/keys.js";
import { useRead } from "../core/read.js";
import { nodePath, place } from "../core/router.js";
import { table } from "../core/store.js";
import { NodeState } from "../parts/badge.js";
import { Button } from "../parts/button.js";
import { LatestEvents } from "../parts/events.js";
import { openMenu } from "../parts/overlay.js";
import { Band, Card, Loading, PageHead, ProblemBand, Tabs } from "../parts/page.js";
import { Adopt } from "./node/adopt.js";
import { Attention } from "./node/attention.js";
import { Hardware } from "./node/hardware.js";
import { Operations } from "./node/operations.js";
import { Power } from "./node/power.js";
import { Storage } from "./node/storage.js";
import { Summary } from "./node/summary.js";
import { NodeVms } from "./node/vms.js";

/** @import { Children } from "../../vendor/ui.js" */
/** @import { NodeRow, NodeView } from "../api" */

/**
 * @type {Record<string, [string, (props: {row: NodeRow, node: NodeView}) => Children]>}
 */
const TABS = {
  summary: ["Summary", Summary],
  vms: ["VMs", NodeVms],
  storage: ["Storage and networks", Storage],
  hardware: ["Hardware", Hardware],
  power: ["Fencing", Power],
  adopt: ["Adopt", Adopt],
  activity: ["Activity", Activity],
};
const BACK = { href: "/nodes", label: "Nodes" };

/** @param {{node: string}} props the name or id in the page's address */
export default function NodePage({ node: reference }) {
  const nodes = table("node");
  const row = nodes.find(reference);
  if (row) return h(Known, { key: row.id, row });
  return [
    h(PageHead, { title: reference, back: BACK }),
    h(ProblemBand, { problem: nodes.problem.value, retry: () => nodes.reload() }),
    nodes.state.value === "ready" &&
      h(
        Band,
        { look: "info" },
        `There is no node ${reference}. It may have been removed. `,
        h("a", { href: "/nodes" }, "See all nodes"),
      ),
    nodes.state.value === "loading" && h(Loading, {}),
  ];
}

/** @param {{row: NodeRow}} props */
function Known({ row }) {
  const { data: node, problem, reload } = useRead(`/nodes/${row.id}`, [row.revision]);
  const open = place.value.query.get("tab") ?? "summary";
  const Tab = TABS[open]?.[1] ?? Summary;
  const actions = nodeActions(row).filter((each) => each.id !== "open");
  const usual = actions.filter((each) => ["drain", "cordon", "uncordon"].includes(each.id));
  /** @param {string[]} ids */
  const act = (...ids) => actions.find((each) => ids.includes(each.id) && !each.not)?.run?.();
  useKeys(
    [
      { keys: "d", does: "Drain the node", run: () => act("drain") },
      { keys: "u", does: "Cordon or uncordon the node", run: () => act("cordon", "uncordon") },
    ],
    [row],
  );
  const path = nodePath(row);
  return h(
    "div",
    { class: open === "vms" ? "list-page" : "node-page" },
    h(
      PageHead,
      {
        title: row.name,
        back: BACK,
        command: `novacron node show ${row.name}`,
        actions: [
          usual.map((each) =>
            h(
              Button,
              { key: each.id, icon: each.icon, not: each.not, onClick: each.run },
              each.label,
            ),
          ),
          h(
            Button,
            { opens: true, onClick: (event) => openMenu(event, actions, row.name) },
            "More",
          ),
        ],
      },
      h(NodeState, { node: row }),
    ),
    h(Attention, { row, node }),
    h(Tabs, {
      label: `Sections of ${row.name}`,
      open,
      tabs: Object.entries(TABS).map(([id, [label]]) => ({
        id,
        label,
        href: id === "summary" ? path : `${path}?tab=${id}`,
        count: id === "vms" ? row.allocated.vms : undefined,
      })),
    }),
    h(ProblemBand, { problem, retry: reload }),
    node ? h(Tab, { row, node }) : !problem && h(Loading, {}),
  );
}

/** @param {{row: NodeRow}} props */
function Activity({ row }) {
  return [
    h(Card, { title: "Operations" }, h(Operations, { target: row.id })),
    h(Card, { title: "Events" }, h(LatestEvents, { object: row.id })),
  ];
}
