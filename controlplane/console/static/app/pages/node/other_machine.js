/** Warns that another machine uses a node's certificate. */

import { h } from "../../../vendor/ui.js";
import { confirmOff } from "../../actions/node.js";
import { counted, minute } from "../../core/format.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { Band } from "../../parts/page.js";

/** @import { NodeRow, NodeView } from "../../api" */

// As long as the finding and the alert last.
const REPORTED_FOR_MS = 10 * 60 * 1000;

/** @param {{row: NodeRow, node: NodeView}} props */
export function OtherMachine({ row, node }) {
  const other = node.other_machine;
  if (!other || Date.now() - Date.parse(other.seen_at) >= REPORTED_FOR_MS) return null;
  const guests = other.running_guests ?? 0;
  const not = forbidden("nodes:write") || (row.state === "ready" ? "the node is online" : "");
  return h(
    Band,
    {
      look: "warn",
      actions: h(Button, { not, onClick: () => confirmOff(row) }, "Confirm old machine off…"),
    },
    h("strong", null, "Another machine uses this node's certificate"),
    `: ${other.address}, since ${minute(other.since)}.`,
    guests > 0 && ` It runs ${counted(guests, "VM")}, which may now run twice.`,
    h(
      "small",
      null,
      "If it is a copy, power it off. If it replaces the node, or is the node with new hardware, " +
        "confirm that the old machine is off.",
    ),
  );
}
