/** The dialog that copies several VMs of a source. One that is refused holds up no other. */

import { h, useEffect, useRef, useState } from "../../../vendor/ui.js";
import { ApiProblem, send } from "../../core/api.js";
import { bytes, counted, sentence } from "../../core/format.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { Dialog, openDialog } from "../../parts/overlay.js";
import { about } from "./words.js";

/** @import { ImportPlanView, ImportSourceView, ImportView } from "../../api" */
/** A VM there, and its import as it is now. @typedef {{plan: ImportPlanView, record?: ImportView}} Found */
/** What became of each request, by the key of its VM: null if the copy has begun.
 * @typedef {Map<string, ApiProblem | null>} Outcomes
 */

/**
 * @param {ImportSourceView} source
 * @param {Found[]} vms
 * @param {number} leftOut the number of VMs that were meant, too, but cannot be copied
 * @param {() => void} after
 */
export function copyMany(source, vms, leftOut, after) {
  openDialog((close) => h(CopyManyDialog, { source, vms, leftOut, after, close }));
}

/**
 * @param {{source: ImportSourceView, vms: Found[], leftOut: number, after: () => void,
 *   close: () => void}} props
 */
function CopyManyDialog({ source, vms, leftOut, after, close }) {
  const [outcomes, setOutcomes] = useState(/** @type {Outcomes} */ (new Map()));
  const isClosed = useRef(false);
  useEffect(
    () => () => {
      isClosed.current = true;
    },
    [],
  );
  const copy = async () => {
    const known = new Map([...outcomes].filter(([, problem]) => !problem));
    // One after the other, since each request asks the source.
    for (const vm of vms.filter(({ plan }) => !known.has(plan.key))) {
      if (isClosed.current) return;
      known.set(vm.plan.key, await begin(source, vm));
      setOutcomes(new Map(known));
    }
    after();
    if (![...known.values()].some(Boolean)) close();
  };
  const data = vms.reduce((sum, { plan }) => sum + plan.copy_bytes, 0);
  const seconds = vms.reduce((sum, { plan }) => sum + plan.copy_s, 0);
  const free = vms[0]?.plan.free_bytes ?? null;
  const isOver = outcomes.size === vms.length;
  return h(
    Dialog,
    {
      title: `Copy ${counted(vms.length, "VM")} from ${source.name}`,
      onClose: close,
      actions: [
        h(Button, { onClick: close }, outcomes.size ? "Close" : "Cancel"),
        h(Button, { look: "primary", onClick: copy }, isOver ? "Retry failed" : "Copy"),
      ],
    },
    h(
      "p",
      null,
      `Copying ${bytes(data)} takes ${about(seconds)}. `,
      free !== null && `${source.target_name} has ${bytes(free)} free. `,
      "The source VMs keep running. ",
      leftOut > 0 && `Skipped (templates, blocked or already imported): ${counted(leftOut, "VM")}.`,
    ),
    h(
      "ul",
      { class: "plan-list" },
      vms.map(({ plan }) => h(Line, { key: plan.key, plan, outcome: outcomes.get(plan.key) })),
    ),
  );
}

/** Return why a copy is refused; null if it has begun. @param {ImportSourceView} source @param {Found} vm */
async function begin(source, { plan, record }) {
  try {
    const order = { source: source.id, vm: plan.key };
    await send("POST", "/imports", order, { tenant: record?.tenant_name });
    return null;
  } catch (error) {
    if (!(error instanceof ApiProblem)) throw error;
    return error;
  }
}

/** @param {{plan: Found["plan"], outcome: ApiProblem | null | undefined}} props */
function Line({ plan, outcome }) {
  const losses = plan.losses.map((each) => each.what).join(", ");
  const why = outcome && (outcome.errors.map((each) => each.message).join("; ") || outcome.message);
  return h(
    "li",
    null,
    h(
      "div",
      null,
      h("strong", null, plan.old_name),
      h("span", { class: "reasons" }, why ? sentence(why) : losses && `loses ${losses}`),
    ),
    outcome === null && h(Badge, { look: "good", icon: "check" }, "Started"),
    outcome && h(Badge, { look: "bad", icon: "cross" }, "Failed"),
  );
}
