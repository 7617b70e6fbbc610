/** The health of a node's disks, memory and software RAID arrays. */

import { h } from "../../../vendor/ui.js";
import { newKey, send } from "../../core/api.js";
import { minute } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { nodePath } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { attempt } from "../../parts/notices.js";
import { Ago, Band, Card, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";

/** @import { HardwarePartView, NodeRow, NodeView } from "../../api" */

/** @type {Record<string, [Parameters<typeof Badge>[0]["look"], string]>} */
const HEALTH = {
  ok: ["good", "OK"],
  accepted: ["idle", "Fault accepted"],
  worn: ["warn", "Worn"],
  failing: ["bad", "Failing"],
};
/**
 * By kind of part: the title of its card, and its own columns.
 * @type {Record<string, [string, Record<string, (part: HardwarePartView) => unknown>]>}
 */
const KINDS = {
  disk: [
    "Disks",
    {
      "Serial number": (part) => part.id || null,
      Device: (part) => part.device,
      Model: (part) => part.model || null,
      SMART: (part) => part.verdict,
      "Bad sectors": (part) => part.bad_sectors,
      Wear: (part) => (part.wear_percent === null ? "–" : `${part.wear_percent} %`),
    },
  ],
  memory: [
    "Memory",
    {
      Controller: (part) => part.id,
      Type: (part) => part.model || null,
      "Uncorrectable errors": (part) => part.counters.uncorrectable_errors,
      "Corrected errors": (part) => part.counters.corrected_errors,
    },
  ],
  array: [
    "Software RAID",
    {
      Device: (part) => part.device,
      Level: (part) => part.model || null,
      "Missing members": (part) => part.counters.missing_members,
    },
  ],
};

/** @param {{row: NodeRow}} props */
export function Hardware({ row }) {
  const { data, problem, reload } = useRead(`/nodes/${row.id}/hardware`, [row.revision]);
  if (!data) return problem ? h(ProblemBand, { problem, retry: reload }) : h(Loading, {});
  return [
    h(ProblemBand, { problem, retry: reload }),
    data.parts
      .filter((part) => part.signs.length > 0)
      .map((part) => h(Fault, { key: part.id, row, part, reload })),
    data.unknown.map((gap) => h(Band, { key: gap, look: "info" }, `Unknown: ${gap}.`)),
    Object.entries(KINDS).map(([kind, [title, columns]]) => {
      const parts = data.parts.filter((part) => part.kind === kind);
      const titles = [...Object.keys(columns), "Health", "As of"];
      const rows = parts.map((part) => h(Row, { part, cells: Object.values(columns) }));
      return parts.length > 0 && h(Card, { title }, h(Table, { titles, label: title }, rows));
    }),
  ];
}

/** Points to the tab from every part of the node's page. @param {{row: NodeRow, node: NodeView}} props */
export function FailingHardware({ row, node }) {
  if (!node.failing_parts?.length) return null;
  return h(
    Band,
    { look: "warn" },
    h("strong", null, "Failing hardware"),
    `: ${node.failing_parts.join(", ")}. New VMs avoid this node; drain it to move the others. `,
    h("a", { href: `${nodePath(row)}?tab=hardware` }, "Show hardware"),
  );
}

/** @param {{row: NodeRow, part: HardwarePartView, reload: () => void}} props */
function Fault({ row, part, reload }) {
  const accept = async () => {
    const key = newKey();
    await attempt(`Accept the fault of ${part.id}`, () =>
      send("POST", `/nodes/${row.id}/actions/accept-fault`, { part: part.id }, { key }),
    );
    reload();
  };
  return h(
    Band,
    {
      look: "warn",
      actions: h(Button, { not: forbidden("nodes:write"), onClick: accept }, "Accept fault"),
    },
    h("strong", null, `The ${part.kind} ${part.id} is ${part.health}`),
    `: ${part.signs.map((sign) => `${sign.message} (${minute(sign.since)})`).join("; ")}.`,
    h("small", null, "Replace the part, or accept its fault: then only further growth warns."),
  );
}

/** @param {{part: HardwarePartView, cells: ((part: HardwarePartView) => unknown)[]}} props */
function Row({ part, cells }) {
  const [look, word] = HEALTH[part.health] ?? ["idle", "Unknown"];
  return h(
    "tr",
    null,
    cells.map((cell) => h("td", null, String(cell(part) ?? "unknown"))),
    h("td", null, h(Badge, { look }, word), part.note && h("div", { class: "quiet" }, part.note)),
    h("td", null, part.as_of ? h(Ago, { at: part.as_of }) : "never"),
  );
}
