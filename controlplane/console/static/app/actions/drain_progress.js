/** Shows how far a drain is, and at its end whether its node may be switched off. */

import { h, useEffect, useState } from "../../vendor/ui.js";
import { address, answered, headers, isAborted, newKey, send } from "../core/api.js";
import { bytes, counted, duration } from "../core/format.js";
import { useRead } from "../core/read.js";
import { forbidden } from "../core/session.js";
import { stepInWords } from "../core/steps.js";
import { table } from "../core/store.js";
import { isEnded, progress } from "../core/stream.js";
import { Button } from "../parts/button.js";
import { attempt } from "../parts/notices.js";
import { Band } from "../parts/page.js";
import { uncordon } from "./node_cordon.js";

/** @import { NodeRow, NodeView, OperationView, Progress, VmRow } from "../api" */

/**
 * @param {{operation: OperationView, onAgain: (node: NodeRow) => void}} props `onAgain` plans the
 *   drain again
 */
export function DrainProgress({ operation, onAgain }) {
  const operations = table("operation");
  const live = operations.rows.get(operation.id)?.value ?? operation;
  const node = table("node").rows.get(live.target)?.value;
  const name = node?.name ?? (live.target_name || live.target);
  if (isEnded(live)) return h(End, { operation: live, node, name, onAgain });
  const journal = live.details?.type === "drain" ? live.details : null;
  const total = journal?.total ?? 0;
  const left = Math.min(node?.allocated.vms ?? total, total);
  const moves = operations.all().filter((each) => each.parent === live.id && !isEnded(each));
  const isCancelling = live.state === "cancelling";
  return h(
    "div",
    { class: "drain" },
    h(
      "div",
      { class: "drain-bar" },
      h("progress", { max: total || 1, value: total - left, "aria-label": `Drain of ${name}` }),
      h("strong", null, `${total - left} of ${total}`),
      h(
        "span",
        { class: "quiet" },
        isCancelling ? "cancelling" : `${moves.length} in progress · VMs keep running`,
      ),
      h(CancelButton, {
        operation: live,
        title: `Uncordons ${name}. Migrated VMs stay on their new nodes`,
      }),
    ),
    h(
      "ul",
      { class: "moves" },
      moves.map((each) => h(Move, { key: each.id, operation: each })),
    ),
    (journal?.left ?? []).map((vm) =>
      h("p", { class: "warn", key: vm.vm }, h("strong", null, vm.name), `: ${vm.reason}`),
    ),
  );
}

/** One migration with its figures. @param {{operation: OperationView}} props */
export function Move({ operation }) {
  const now = progress.value.get(operation.id);
  const figures = now?.progress ?? operation.progress;
  const nodes = table("node").rows;
  const journal = operation.details?.type === "migration" ? operation.details : null;
  const to = nodes.get(journal?.destination ?? "")?.value.name;
  return h(
    "li",
    null,
    h("span", null, h("strong", null, operation.target_name), to ? ` → ${to}` : ""),
    h("progress", {
      max: 100,
      value: figures?.percent ?? 0,
      "aria-label": `Migration of ${operation.target_name}`,
    }),
    h(
      "span",
      { class: "quiet" },
      figuresOf(figures) || now?.detail || stepInWords(operation.phase || "admit"),
    ),
  );
}

/** Return how far a transfer is, in words. @param {Progress | null | undefined} figures */
export function figuresOf(figures) {
  if (!figures) return "";
  const { percent, bytes_done: done, bytes_total: total, eta_s: eta } = figures;
  return [
    `${Math.round(percent)} %`,
    done !== null && done !== undefined && total ? `${bytes(done)} of ${bytes(total)}` : "",
    eta !== null && eta >= 1 ? `about ${duration(eta)}` : "",
  ]
    .filter(Boolean)
    .join(" · ");
}

/** @param {{operation: OperationView, title?: string}} props */
export function CancelButton({ operation, title }) {
  const [key] = useState(newKey);
  if (!operation.cancellable) return null;
  const path = `/operations/${operation.id}/actions/cancel`;
  return h(
    Button,
    {
      title,
      not: forbidden("operations:write"),
      onClick: () =>
        attempt(`Cancel ${operation.target_name}`, () => send("POST", path, {}, { key })),
    },
    "Cancel",
  );
}

/**
 * The end of a drain, by the state of the node now: an old drain says nothing about the present.
 * @param {{operation: OperationView, node: NodeRow | undefined, name: string,
 *   onAgain: (node: NodeRow) => void}} props
 */
function End({ operation, node, name, onAgain }) {
  const here = useVmsOn(node);
  const { data: whole } = useRead(node ? `/nodes/${node.id}` : null, [node?.revision]);
  if (!node && table("node").state.value !== "ready") return null;
  if (!node) return h("p", { class: "quiet" }, `${name} is no longer in the cluster.`);
  const open =
    node.cordoned &&
    h(Button, { not: forbidden("nodes:write"), onClick: () => uncordon(node) }, "Uncordon");
  if (operation.state === "cancelled") {
    return h(
      Band,
      { look: "info", actions: open },
      `The drain was cancelled. Migrated VMs stay on their new nodes${node.cordoned ? "" : `, and ${name} accepts new VMs`}.`,
    );
  }
  if (!here || !whole) return null;
  // A crashed VM starts again, on this node if its disks are there.
  const running = here.filter((vm) => vm.phase !== "Stopped");
  const planAgain = h(Button, { onClick: () => onAgain(node) }, "Plan again");
  if (running.length) {
    const reasons = new Map(
      (operation.error?.errors ?? []).map((each) => [
        each.pointer.slice("/vms/".length),
        each.message,
      ]),
    );
    return h(
      Band,
      { look: "bad", actions: [planAgain, open] },
      h(
        "strong",
        null,
        `Do not power off ${name}: ${counted(running.length, "VM is", "VMs are")} still running.`,
      ),
      node.cordoned ? " The node is cordoned." : " The node accepts new VMs again.",
      h(
        "ul",
        null,
        running
          .slice(0, 20)
          .map((vm) => h("li", null, h("strong", null, vm.name), ` ${reasons.get(vm.name) ?? ""}`)),
      ),
    );
  }
  const others = unmanagedGuests(whole);
  if (others.length) {
    return h(
      Band,
      { look: "bad", actions: open },
      h("strong", null, `Do not power off ${name} yet: it is running unmanaged VMs.`),
      ` A drain does not migrate these domains: ${others.join(", ")}. Shut them down, or adopt them on the node's page and drain again.`,
    );
  }
  if (node.state !== "ready") {
    const text = `${name} is unreachable, so the state of its VMs is unknown.`;
    return h(Band, { look: "info", actions: open }, text);
  }
  if (node.allocated.memory_mib > 0) {
    return h(
      Band,
      { look: "warn", actions: open },
      `No managed VMs are running on ${name}, but memory is still in use, for example by ` +
        "unmanaged VMs. ",
      "Check the node before you power it off.",
    );
  }
  if (!node.cordoned) {
    return h(
      Band,
      { look: "info" },
      `No VMs are running on ${name}, but it is no longer cordoned.`,
    );
  }
  const rest = here.length
    ? `No VMs are running on ${name}: it is safe to power off. ` +
      `${counted(here.length, "stopped VM stays", "stopped VMs stay")} on the node: ` +
      `${here.map((vm) => vm.name).join(", ")}.`
    : `${name} is empty and safe to power off.`;
  return h(
    Band,
    { look: "good", actions: [here.length > 0 && planAgain, open] },
    h("strong", null, rest),
  );
}

/** Return the running domains of a node that are no VMs of this cluster. @param {NodeView} node */
function unmanagedGuests(node) {
  const running = (node.inventory?.foreign_loads ?? []).map((each) => each.name);
  return node.foreign_domains.filter((each) => running.includes(each));
}

/**
 * Return the VMs of all tenants on a node, read again when the node changes; null until then.
 * @param {NodeRow | undefined} node
 * @returns {VmRow[] | null}
 */
function useVmsOn(node) {
  const [vms, setVms] = useState(/** @type {VmRow[] | null} */ (null));
  useEffect(() => {
    if (!node) return undefined;
    const ending = new AbortController();
    readVmsOn(node, ending.signal).then(setVms, (error) => {
      if (!isAborted(error)) setVms(null);
    });
    return () => ending.abort();
  }, [node?.id, node?.revision, node?.allocated.vms, node?.allocated.memory_mib]);
  return vms;
}

/**
 * @param {NodeRow} node
 * @param {AbortSignal} signal
 * @returns {Promise<VmRow[]>}
 */
async function readVmsOn(node, signal) {
  const url = address("/vms", { view: "row", node: node.id, limit: 1000 });
  const response = await answered(url, {
    headers: { ...headers(), "X-Novacron-Tenant": "*" },
    signal,
  });
  return (await response.json()).items;
}
