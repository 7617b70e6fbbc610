/** Empties a node in three steps: the plan, the moves, and whether it may be switched off. */

import { h, useEffect, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, newKey, send } from "../core/api.js";
import { counted, quoted } from "../core/format.js";
import { useKeys } from "../core/keys.js";
import { forbidden } from "../core/session.js";
import { table, tables } from "../core/store.js";
import { isEnded } from "../core/stream.js";
import { Button } from "../parts/button.js";
import { TextField } from "../parts/fields.js";
import { Dialog } from "../parts/overlay.js";
import { Band, DialogCommand, Loading, ProblemBand, Words } from "../parts/page.js";
import { BusyOptions, busyFields, busyFlags } from "./busy_options.js";
import { DrainProgress } from "./drain_progress.js";
import { Candidates, inShort, usePlan } from "./plan.js";
import { power } from "./vm.js";

/** @import { NodeRow, OperationView, PlannedVm } from "../api" */
/** @typedef {PlannedVm & {vm: string}} Moved a VM that exists, unlike one that is planned */

const DRAIN = "node.drain";
/** The action for a VM of another node whose only standby copies are on the drained one. */
const MOVE_COPIES = "move copies";
const STEPS = ["Plan", "Migrate", "Result"];
const MOVERS_SHOWN = 24;

/** @param {{node: NodeRow, close: () => void}} props */
export function DrainDialog({ node, close }) {
  const operations = table("operation");
  const [reason, setReason] = useState(node.cordoned ? (node.cordon_reason ?? "") : "");
  /** The drain that this dialog shows. */
  const [started, setStarted] = useState(/** @type {OperationView | null} */ (null));
  const underWay = operations
    .all()
    .find((each) => each.kind === DRAIN && each.target === node.id && !isEnded(each));
  useEffect(() => {
    if (underWay) setStarted(underWay);
  }, [underWay?.id]);
  const operation = started && (operations.rows.get(started.id)?.value ?? started);
  const step = operation ? (isEnded(operation) ? 2 : 1) : 0;
  const props = { node, reason, setReason, close, onStart: setStarted };
  return h(
    Dialog,
    {
      title: `Drain ${node.name} for maintenance`,
      onClose: close,
      wide: true,
      isQuestion: step > 0,
    },
    h(
      "ol",
      { class: "drain-steps", "aria-label": "Steps" },
      STEPS.map((name, index) =>
        h("li", { "aria-current": index === step ? "step" : undefined }, `${index + 1} ${name}`),
      ),
    ),
    operation
      ? [
          h(DrainProgress, { key: "progress", operation, onAgain: () => setStarted(null) }),
          step === 1 &&
            h(
              "p",
              { key: "note", class: "quiet" },
              "The drain continues if you close this dialog. Follow it under Activity or on " +
                "the node's page.",
            ),
        ]
      : h(DrainPlan, props),
  );
}

/**
 * @param {{node: NodeRow, reason: string, setReason: (reason: string) => void, close: () => void,
 *   onStart: (operation: OperationView) => void}} props
 */
function DrainPlan({ node, reason, setReason, close, onStart }) {
  const [skip, setSkip] = useState(/** @type {string[]} */ ([]));
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const [busy, setBusy] = useState(/** @type {import("./busy_options.js").BusyChoice} */ ({}));
  const keys = useRef(/** @type {Map<string, string>} */ (new Map())).current;
  const path = /** @type {const} */ (`/nodes/${node.id}/actions`);
  // After "Shut it down" the plan is another one.
  const [phases, setPhases] = useState("");
  const answer = usePlan(`${path}/drain`, { skip }, phases);
  const vms = /** @type {Moved[]} */ (answer.plan?.vms ?? []);
  const skipped = vms.filter((each) => skip.includes(each.vm));
  const staying = vms.filter((each) => each.reasons.length > 0 && !skip.includes(each.vm));
  const leaving = vms.filter((each) => !each.reasons.length && !skip.includes(each.vm));
  const moving = leaving.filter((each) => each.action !== MOVE_COPIES);
  const now = staying.map((each) => table("vm").rows.get(each.vm)?.value.phase ?? "").join();
  useEffect(() => setPhases(now), [now]);

  /** @param {"drain" | "cordon"} verb */
  const order = async (verb) => {
    const body = verb === "drain" ? { reason, skip, ...busyFields(busy) } : { reason };
    const text = `${verb} ${JSON.stringify(body)}`;
    const key = keys.get(text) ?? newKey();
    keys.set(text, key);
    try {
      const result = await send("POST", `${path}/${verb}`, body, { key });
      if (verb === "drain") onStart(/** @type {OperationView} */ (result));
      else close();
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
    }
  };
  const latest = useRef(order);
  latest.current = order;
  useKeys([{ keys: "Ctrl+Enter", does: "Drain", run: () => void latest.current("drain") }]);
  const not = forbidden("nodes:write");
  return [
    h(ProblemBand, { key: "problem", problem: problem ?? answer.problem }),
    h(TextField, {
      key: "reason",
      label: "Reason",
      value: reason,
      placeholder: "such as: memory upgrade",
      hint: "Shown on the node while it is cordoned.",
      autofocus: true,
      onChange: setReason,
    }),
    !answer.plan && !answer.problem && h(Loading, { key: "loading", rows: 4 }),
    answer.plan &&
      h(
        "p",
        { key: "sum", "aria-live": "polite" },
        h("strong", null, sumOf(node, moving, staying, skipped)),
      ),
    h(
      "ul",
      { key: "vms", class: "plan-list" },
      staying.map((vm) => h(Staying, { key: vm.vm, vm, skip: () => setSkip([...skip, vm.vm]) })),
      skipped.map((vm) =>
        h(Skipped, { key: vm.vm, vm, back: () => setSkip(skip.filter((each) => each !== vm.vm)) }),
      ),
    ),
    leaving.length > 0 && h(Moving, { key: "moving", vms: leaving }),
    moving.length > 0 && h(BusyOptions, { key: "busy", choice: busy, change: setBusy, problem }),
    answer.plan?.notes?.map((text) => h(Band, { key: text, look: "info" }, h(Words, { text }))),
    h(
      "div",
      { key: "buttons", class: "dialog-buttons" },
      h(DialogCommand, { text: commandOf(node, reason, skipped, busyFlags(busy)) }),
      !node.cordoned &&
        h(Button, { not, icon: "lock", onClick: () => order("cordon") }, "Cordon only"),
      h(
        Button,
        { look: "primary", not, onClick: () => order("drain") },
        moving.length ? `Drain ${counted(moving.length, "VM")}` : "Drain",
      ),
    ),
  ];
}

/**
 * @param {NodeRow} node
 * @param {Moved[]} moving
 * @param {Moved[]} staying
 * @param {Moved[]} skipped
 */
function sumOf(node, moving, staying, skipped) {
  const parts = [
    moving.length ? `${counted(moving.length, "VM")} to migrate` : "",
    staying.length ? `${staying.length} blocked` : "",
    skipped.length ? `${skipped.length} skipped` : "",
  ].filter(Boolean);
  const first = parts.join(" · ") || `${node.name} has no VMs`;
  return node.cordoned
    ? `${first} · the node is already cordoned`
    : `${first} · the node will accept no new VMs`;
}

/** A VM that cannot leave, and what can be done. @param {{vm: Moved, skip: () => void}} props */
function Staying({ vm, skip }) {
  const [isOpen, setOpen] = useState(false);
  const row = tables.vm.rows.get(vm.vm)?.value;
  const isHere = vm.action !== MOVE_COPIES;
  const runs = isHere && (row ? row.phase === "Running" : vm.action === "migrate");
  const name = { id: vm.vm, name: vm.vm_name };
  const reasons = vm.reasons.map((each) => inShort(each.message)).join("; ");
  return h(
    "li",
    { class: "staying" },
    h(
      "div",
      null,
      h("strong", null, vm.vm_name),
      !isOpen && h("span", { class: "reasons" }, reasons),
    ),
    h(
      "div",
      { class: "buttons" },
      h(Button, { onClick: skip }, isHere ? "Skip" : "Skip standby copies"),
      runs &&
        h(
          Button,
          { not: forbidden("vms:write"), onClick: () => power(name, "shutdown") },
          "Shut down",
        ),
      vm.placement &&
        vm.placement.candidates.length > 0 &&
        h(
          Button,
          { look: "quiet", pressed: isOpen, onClick: () => setOpen(!isOpen) },
          "Show nodes",
        ),
    ),
    isOpen && vm.placement && h(Candidates, { placement: vm.placement, hidden: vm.node }),
  );
}

/** @param {{vm: Moved, back: () => void}} props */
function Skipped({ vm, back }) {
  return h(
    "li",
    null,
    h(
      "div",
      null,
      h("strong", null, vm.vm_name),
      h("span", { class: "reasons" }, "stays on this node"),
    ),
    h("div", { class: "buttons" }, h(Button, { look: "quiet", onClick: back }, "Include")),
  );
}

/** @param {{vms: Moved[]}} props */
function Moving({ vms }) {
  const [isWhole, setWhole] = useState(false);
  const shown = isWhole ? vms : vms.slice(0, MOVERS_SHOWN);
  const more = vms.length - shown.length;
  return h(
    "ul",
    { class: "movers", "aria-label": "VMs to migrate" },
    shown.map((vm) => h("li", { key: vm.vm }, h("strong", null, vm.vm_name), ` ${whither(vm)}`)),
    more > 0 &&
      h(
        "li",
        null,
        h(Button, { look: "quiet", onClick: () => setWhole(true) }, `and ${more} more`),
      ),
  );
}

/** @param {Moved} vm */
function whither(vm) {
  if (vm.action === "wait") return "migrates as soon as possible";
  if (vm.action === MOVE_COPIES)
    return `gets a standby copy on ${vm.target_name ?? "another node"}`;
  const to = vm.target_name ? `→ ${vm.target_name}` : "→ any node, at its next start";
  if (vm.notes?.length) return `${to} (${vm.notes.join("; ")})`;
  return vm.action === "release" ? `${to} (stopped)` : to;
}

/**
 * @param {NodeRow} node
 * @param {string} reason
 * @param {Moved[]} skipped
 * @param {string[]} flags
 */
function commandOf(node, reason, skipped, flags) {
  const words = [
    ...(reason ? ["--reason", reason] : []),
    ...skipped.flatMap((each) => ["--skip", each.vm_name]),
    ...flags,
  ];
  return ["novacron node drain", node.name, ...words.map(quoted)].join(" ");
}
