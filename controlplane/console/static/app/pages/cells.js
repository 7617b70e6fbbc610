/** Federation: the cells of this hub, the VMs, nodes and alerts of all of them, and membership. */

import { h } from "../../vendor/ui.js";
import { cell } from "../core/api.js";
import { now } from "../core/clock.js";
import { useRead } from "../core/read.js";
import { openCell, place } from "../core/router.js";
import { findMe, forbidden, may } from "../core/session.js";
import { Badge, Labels } from "../parts/badge.js";
import { Button } from "../parts/button.js";
import { listing } from "../parts/listing.js";
import { Ago, Card, Empty, PageHead, Tabs, withPages } from "../parts/page.js";
import { changeLabels, createVm, joinCell, removeCell } from "./cells/actions.js";
import { GlobalList, POLL_MS } from "./cells/global_list.js";
import { Membership } from "./cells/membership.js";

/** @import { CellView } from "../api" */

const WRITES = "cells:write";
const ABOUT =
  "This cluster is not a hub. Join other clusters to it for one login and one list of VMs: see docs/federation.md.";

export default function Cells() {
  const open = place.value.query.get("tab") ?? "cells";
  const cells = useRead(cell.id ? null : "/cells", [Math.floor(now.value / POLL_MS)], {
    query: { limit: 500 },
  });
  if (cell.id) {
    const back = h(Button, { onClick: () => openCell(undefined, "/cells") }, "Go to the hub");
    return [
      h(PageHead, { key: "head", title: "Federation" }),
      h(Empty, { key: "text", action: back }, `You are in the cell ${cell.name}.`),
    ];
  }
  const items = cells.data?.items ?? [];
  const tabs = [
    { id: "cells", label: "Cells" },
    ...(items.length ? [{ id: "all-vms", label: "All VMs" }] : []),
    ...(items.length ? [{ id: "all-nodes", label: "All nodes" }] : []),
    ...(items.length ? [{ id: "all-alerts", label: "All alerts" }] : []),
    ...(!items.length && may("cluster:read") ? [{ id: "membership", label: "Membership" }] : []),
  ].map((tab) => ({ ...tab, href: `/cells?tab=${tab.id}` }));
  const join = () =>
    joinCell(!items.length, () => {
      cells.reload();
      void findMe();
    });
  return h(
    "div",
    null,
    h(PageHead, {
      title: "Federation",
      command: open === "all-vms" ? "novacron --all-cells vm ls" : "novacron cell ls",
      actions: [
        items.length > 0 && h(Button, { onClick: () => createVm(items) }, "Create VM in any cell"),
        h(
          Button,
          { look: "primary", icon: "plus", not: forbidden(WRITES), onClick: join },
          "Join cell",
        ),
      ],
    }),
    h(Tabs, { tabs, open, label: "Federation" }),
    open === "membership" && h(Membership, {}),
    open.startsWith("all-") && h(GlobalList, { key: open, kind: open.slice(4) }),
    open === "cells" &&
      h(
        Card,
        { class: "long-words" },
        listing({
          answer: cells,
          label: "Cells",
          head: ["Cell", "State", "Release", "Labels", "Highest role", ""],
          empty: h(Empty, null, withPages(ABOUT)),
          row: (member) => columnsOf(member, cells.reload),
        }),
      ),
  );
}

/** @param {CellView} member @param {() => void} reload */
function columnsOf(member, reload) {
  const { name, is_hub: isHub } = member;
  const not = forbidden(WRITES);
  /** @param {string} verb @param {Partial<Parameters<typeof Button>[0]>} props */
  const button = (verb, props) => h(Button, { label: `${verb} ${name}`, ...props }, verb);
  return [
    [h("strong", null, name), isHub && " (hub)"],
    h(State, { member }),
    member.release,
    h(Labels, { labels: member.labels }),
    isHub ? "–" : member.at_most,
    h(
      "span",
      { class: "buttons" },
      member.state === "joined" && button("Open", { onClick: () => openCell(member, "/") }),
      button("Edit", { not, onClick: () => changeLabels(member, reload) }),
      !isHub &&
        button("Remove", { not, look: "danger", onClick: () => removeCell(member, reload) }),
    ),
  ];
}

/** @param {{member: CellView}} props */
function State({ member: { state, problem, behind_since: behindSince, withheld } }) {
  const isWell = state === "joined" && !problem && !behindSince;
  return [
    h(Badge, isWell ? { look: "good", icon: "check" } : { look: "warn", icon: "alert" }, state),
    problem && h("div", { class: "quiet" }, problem),
    behindSince &&
      h("div", { class: "quiet" }, "Lacks changes of roles from ", h(Ago, { at: behindSince })),
    withheld.length > 0 &&
      h("div", { class: "quiet" }, `Withholds roles of ${withheld.join(", ")}`),
  ];
}
