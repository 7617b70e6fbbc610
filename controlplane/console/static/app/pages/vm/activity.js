/** What happened to a VM: its operations and its events, as they come. */

import { h } from "../../../vendor/ui.js";
import { useRead } from "../../core/read.js";
import { may } from "../../core/session.js";
import { tables } from "../../core/store.js";
import { OperationState } from "../../parts/badge.js";
import { LatestEvents } from "../../parts/events.js";
import { Ago, Card, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";

/** @import { OperationView, VmView } from "../../api" */

const SHOWN = 50;

/** @param {{vm: VmView}} props */
export function ActivityTab({ vm }) {
  return h(
    "div",
    { class: "vm-activity" },
    h(Card, { title: "Operations" }, h(Operations, { id: vm.id })),
    h(Card, { title: "Events" }, h(LatestEvents, { object: vm.id, last: 200 })),
  );
}

/** @param {{id: string}} props */
function Operations({ id }) {
  const isAllowed = may("operations:read");
  const query = { target: id, limit: SHOWN };
  const { data, problem, reload } = useRead(isAllowed ? "/operations" : null, [], { query });
  if (!isAllowed) return h("p", { class: "quiet" }, "Your role does not allow viewing operations.");
  if (problem && !data) return h(ProblemBand, { problem, retry: reload });
  if (!data) return h(Loading, { rows: 4 });
  const live = tables.operation.all().filter((each) => each.target === id);
  const all = new Map([...data.items, ...live].map((each) => [each.id, each]));
  const shown = [...all.values()]
    .sort((one, other) => (one.id < other.id ? 1 : -1))
    .slice(0, SHOWN);
  if (!shown.length) return h("p", { class: "quiet" }, "None in the last 30 days.");
  return h(
    Table,
    { wraps: true, titles: ["Operation", "State", "Started", "User"], label: "Operations" },
    shown.map((each) => h(Row, { key: each.id, operation: each })),
  );
}

/** @param {{operation: OperationView}} props */
function Row({ operation }) {
  const { kind, error } = operation;
  const verb = kind.slice(kind.indexOf(".") + 1).replaceAll("_", " ");
  return h(
    "tr",
    null,
    h(
      "th",
      { scope: "row" },
      verb.charAt(0).toUpperCase() + verb.slice(1),
      error && h("div", { class: "vm-error" }, error.detail || error.title),
    ),
    h("td", null, h(OperationState, { state: operation.state })),
    h("td", null, h(Ago, { at: operation.created_at })),
    h("td", null, operation.by),
  );
}
