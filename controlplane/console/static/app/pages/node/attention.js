/**
 * Says what is wrong with a node, what that means for its VMs, and what to do, in this order.
 *
 * People read this at night, after a machine has died: the first sentence is what has happened, and
 * there is one thing to do first.
 */

import { h } from "../../../vendor/ui.js";
import { DrainProgress } from "../../actions/drain_progress.js";
import { confirmOff, drain, fence, isOff, removeNode } from "../../actions/node.js";
import { uncordon } from "../../actions/node_cordon.js";
import { counted, minute } from "../../core/format.js";
import { nodePath, vmPath } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { table, tables } from "../../core/store.js";
import { isEnded } from "../../core/stream.js";
import { Button } from "../../parts/button.js";
import { Icon } from "../../parts/icon.js";
import { Ago, Band, Card } from "../../parts/page.js";
import { OverlayTrouble } from "./overlays.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @import { NodeFault, NodeRow, NodeView, OperationView, ReasonView, VmRow } from "../../api" */

/**
 * @param {{row: NodeRow, node: NodeView | undefined}} props `node` is undefined until it has been
 *   read
 */
export function Attention({ row, node }) {
  if (isOff(row)) return h(Off, { row, node });
  if (row.state !== "ready") return h(Silent, { row });
  const latest = latestDrain(row);
  return [
    ...row.faults.map((fault) => h(Fault, { key: fault.kind, fault })),
    node && h(OverlayTrouble, { key: "overlays", node }),
    row.must_tell &&
      h(
        Band,
        { key: "restore", look: "warn" },
        `The cluster was restored from a backup, and ${row.name} has not reported its VMs since. ` +
          "It gets no new VMs until then.",
      ),
    latest
      ? h(
          Card,
          { key: "drain", title: `Drain of ${row.name}` },
          h(DrainProgress, { operation: latest, onAgain: drain }),
        )
      : row.cordoned && h(Cordoned, { key: "cordon", row }),
  ];
}

/** What keeps a connected node from running VMs. @param {{fault: NodeFault}} props */
function Fault({ fault }) {
  const isSilent = fault.kind === "libvirt_silent";
  return h(
    Band,
    { look: "warn" },
    h("strong", null, "Gets no new VMs"),
    `: ${fault.why}, since ${minute(fault.since)}.`,
    h(
      "small",
      null,
      isSilent
        ? "Its VMs run on as far as we know. On the node, restart libvirtd: that ends no VM."
        : "The agent tries a tiny guest every 30 seconds, and lets the node back in once it starts.",
    ),
  );
}

/** Return the drain that is under way, or has left the node cordoned. @param {NodeRow} row */
function latestDrain(row) {
  const latest = tables.operation
    .all()
    .filter((each) => each.target === row.id && each.kind === "node.drain")
    .sort((one, other) => (one.id < other.id ? 1 : -1))[0];
  return latest && (row.cordoned || !isEnded(latest)) ? latest : undefined;
}

/** @param {{row: NodeRow}} props */
function Cordoned({ row }) {
  return h(
    Band,
    {
      look: "warn",
      actions: h(
        Button,
        { icon: "check", not: forbidden("nodes:write"), onClick: () => uncordon(row) },
        "Uncordon",
      ),
    },
    h("strong", null, "Cordoned"),
    row.cordon_reason && `: ${row.cordon_reason}`,
    h(
      "small",
      null,
      `No new VMs are placed here; those that it has run on.`,
      row.hands_off &&
        " It is not switched off either if it falls silent: its VMs then wait for you.",
    ),
  );
}

/**
 * What to do about a silent node, by the reason why the cluster does not switch it off. Each step is
 * a text, or the name of an action; the first action is the one to think of first.
 * @type {Record<string, (string)[]>}
 */
const STEPS = {
  no_devices: ["look", "confirm", "agent"],
  power_failed: ["look", "confirm", "devices"],
  hands_off: ["uncordon", "confirm"],
  many_silent: ["network", "fence", "confirm"],
  machine_alive: ["agent", "fence"],
  no_witness: ["look", "fence", "confirm"],
  leader_there: ["agent", "confirm"],
  replica_there: ["agent", "confirm"],
  member_there: ["agent", "confirm"],
  quorum: ["store", "confirm"],
};
/** These pass by themselves. */
const PASSING = new Set([
  "left_in_order",
  "silent_briefly",
  "after_election",
  "nodes_connecting",
  "slow_store",
]);

/** @param {{row: NodeRow}} props */
function Silent({ row }) {
  const hold = row.not_switched_off;
  const vms = row.allocated.vms;
  const fencing = openOperation(row.id, "node.fence");
  const hasLeft = row.left_at !== null;
  const since = row.left_at ?? row.state_since;
  return h(
    "section",
    { class: "trouble", "aria-label": `What to do about ${row.name}` },
    h(
      "h2",
      null,
      h(Icon, { name: "alert" }),
      hasLeft ? `The agent of ${row.name} was stopped at ` : `${row.name} is silent since `,
      `${minute(since)} `,
      h("small", null, h(Ago, { at: since })),
    ),
    h(
      "p",
      null,
      vms
        ? h("strong", null, `Its ${vms === 1 ? "VM runs" : `${vms} VMs run`} on as far as we know.`)
        : h("strong", null, "It has no VMs."),
      vms > 0 &&
        ` ${vms === 1 ? "It starts" : "They start"} nowhere else until ${row.name} is proven off: a VM ` +
          "that runs twice damages its disks.",
    ),
    h(Why, { row, hold, fencing, hasLeft }),
    h(Steps, { row, steps: stepsFor(row, hold, fencing !== undefined) }),
  );
}

/**
 * @param {{row: NodeRow, hold: ReasonView | null, fencing: OperationView | undefined,
 *   hasLeft: boolean}} props
 */
function Why({ row, hold, fencing, hasLeft }) {
  if (hold?.code === "no_devices") {
    return h("p", null, "It has no power devices, so the cluster needs your word that it is off.");
  }
  if (hold && PASSING.has(hold.code)) {
    return h("p", null, "The cluster waits a little before it switches it off: ", hold.message);
  }
  if (hold) return h("p", null, "The cluster does not switch it off: ", hold.message);
  if (fencing) {
    const isBegun = fencing.details?.type === "fence" && fencing.details.term !== "";
    return h(
      "p",
      null,
      isBegun
        ? `Its power devices are switching ${row.name} off now. `
        : `The cluster is about to switch ${row.name} off, if it stays silent. `,
      "Its VMs then start on other nodes, and it is switched on again. You need do nothing.",
    );
  }
  if (hasLeft) {
    return h(
      "p",
      null,
      "That happens before a reboot. It comes back by itself; you need do nothing.",
    );
  }
  if (!row.allocated.vms) return null;
  return h(
    "p",
    null,
    "None of them would start on another node by itself: they are stopped, or their disks are only " +
      "here. They wait until it is back. Those with a standby can start from a copy once it is off.",
  );
}

/**
 * @param {NodeRow} row
 * @param {ReasonView | null} hold
 * @param {boolean} isFenced
 * @returns {string[]}
 */
function stepsFor(row, hold, isFenced) {
  if (hold) return STEPS[hold.code] ?? (PASSING.has(hold.code) ? [] : ["look", "confirm"]);
  if (isFenced || row.left_at) return [];
  return row.allocated.vms ? ["repair", "never"] : ["repair", "confirm"];
}

/**
 * What each step says, and its button.
 * @type {Record<string,
 *   (row: NodeRow) => {text: Children, label?: string, run?: () => unknown, href?: string}>}
 */
const TEXTS = {
  look: () => ({
    text: "Look at the machine, or at its management controller (iDRAC, iLO, IPMI). Silence alone does not prove that it is off.",
  }),
  confirm: (row) => ({
    text: "If it is off, or you have pulled its plug, say so. Its VMs then start on other nodes.",
    label: `Confirm that ${row.name} is off…`,
    run: () => confirmOff(row),
  }),
  agent: (row) => ({
    text: [
      `If it runs, look at its agent on ${row.name}: `,
      h("code", null, "journalctl -u novacron-agent"),
      ". Once it is heard again, nothing else is to be done.",
    ],
  }),
  repair: (row) => ({
    text: [
      `Bring ${row.name} back. If the machine is off, switch it on; if it runs, look at its agent there: `,
      h("code", null, "journalctl -u novacron-agent"),
      ".",
    ],
  }),
  never: (row) => ({
    text: "If it never returns, confirm that it is off. After that you can remove it, and see what is lost.",
    label: `Confirm that ${row.name} is off…`,
    run: () => confirmOff(row),
  }),
  devices: (row) => ({
    text: "If it runs, see why its power devices do not answer.",
    label: "See its power devices",
    href: `${nodePath(row)}?tab=power`,
  }),
  uncordon: (row) => ({
    text: "If nobody works on the machine any more, uncordon it. The cluster then takes care of it.",
    label: "Uncordon",
    run: () => uncordon(row),
  }),
  network: () => ({
    text: "Check the network first: switches and cables are more likely to fail than many machines at once.",
    label: "See the silent nodes",
    href: "/nodes?q=state:silent",
  }),
  fence: (row) => ({
    text: `If ${row.name} itself is lost, have it switched off in spite of this.`,
    label: `Switch ${row.name} off…`,
    run: () => fence(row),
  }),
  store: () => ({
    text: "Repair etcd first: without this machine it would accept no changes.",
    label: "See its members",
    href: "/cluster",
  }),
};

/** @param {{row: NodeRow, steps: string[]}} props */
function Steps({ row, steps }) {
  const not = forbidden("nodes:write");
  const shown = steps.filter((step) => step !== "fence" || row.has_power);
  const first = shown.find((step) => TEXTS[step]?.(row).label);
  if (!shown.length) {
    return h(
      "p",
      { class: "buttons" },
      h(Button, { not, onClick: () => confirmOff(row) }, `It is off: confirm that…`),
    );
  }
  return h(
    "ol",
    { class: "steps" },
    shown.map((step) => {
      const { text, label, run, href } = TEXTS[step](row);
      const look = step === first ? "primary" : "plain";
      return h(
        "li",
        { key: step },
        h("span", null, text),
        href && h("a", { class: `button ${look}`, href }, label),
        run && h(Button, { look, not, onClick: run }, label),
      );
    }),
  );
}

/** @param {string} target @param {string} kind */
function openOperation(target, kind) {
  return tables.operation
    .all()
    .find((each) => each.target === target && each.kind === kind && !isEnded(each));
}

const NAMES_SHOWN = 6;

/** @param {{row: import("../../actions/node.js").OffNode, node: NodeView | undefined}} props */
function Off({ row, node }) {
  const vms = table("vm")
    .all()
    .filter((vm) => vm.node === row.id);
  const count = row.allocated.vms;
  const proof =
    node &&
    (node.off?.proof === "device" ? "by its power devices" : `confirmed by ${node.off?.by}`);
  const isFenced = openOperation(row.id, "node.fence") !== undefined;
  return h(
    "section",
    { class: "trouble off", "aria-label": `What to do about ${row.name}` },
    h(
      "h2",
      null,
      h(Icon, { name: "stop" }),
      `${row.name} is off since ${minute(row.off_at)} `,
      h("small", null, h(Ago, { at: row.off_at }), proof && `, ${proof}`),
    ),
    h(
      "p",
      null,
      h(
        "strong",
        null,
        count
          ? `${counted(count, "VM")} ${count === 1 ? "is" : "are"} left on it.`
          : "No VM is left on it.",
      ),
    ),
    vms.length > 0 && h(Left, { vms, row }),
    isFenced
      ? h("p", null, "It is switched on again once its VMs have been let go. You need do nothing.")
      : h(OffSteps, { row }),
  );
}

/** @param {{row: NodeRow}} props */
function OffSteps({ row }) {
  return h(
    "ol",
    { class: "steps" },
    h(
      "li",
      null,
      h(
        "span",
        null,
        `Repair ${row.name} and switch it on. It comes back by itself, and VMs that wait for it start there.`,
      ),
    ),
    h(
      "li",
      null,
      h(
        "span",
        null,
        "If it never returns, remove it. You see first which disks are lost with it.",
      ),
      h(
        Button,
        { look: "danger", not: forbidden("nodes:write"), onClick: () => removeNode(row) },
        `Remove ${row.name} for good…`,
      ),
    ),
  );
}

/**
 * The VMs that are still bound to a node which is off, by the reason.
 * @param {{vms: VmRow[], row: NodeRow}} props
 */
function Left({ vms, row }) {
  /** @type {Map<string, VmRow[]>} */
  const groups = new Map();
  for (const vm of vms) {
    const why = whyLeft(vm);
    groups.set(why, [...(groups.get(why) ?? []), vm]);
  }
  return h(
    "ul",
    { class: "left-vms" },
    Array.from(groups, ([why, members]) =>
      h(
        "li",
        { key: why },
        members
          .slice(0, NAMES_SHOWN)
          .map((vm, index) => [
            index > 0 && ", ",
            h("a", { href: `${vmPath(vm)}?tab=placement` }, vm.name),
          ]),
        members.length > NAMES_SHOWN && [
          " and ",
          h(
            "a",
            { href: `/vms?q=${encodeURIComponent(`node:${row.name}`)}` },
            `${members.length - NAMES_SHOWN} more`,
          ),
        ],
        `: ${why}`,
      ),
    ),
  );
}

/** @param {VmRow} vm */
function whyLeft(vm) {
  if (vm.power === "stopped") return "stopped, and move when you start them";
  // Nothing stands against a new node, so it gets one as soon as others have started.
  if (!vm.waits || vm.waits.code === "node_off") return "about to start on other nodes";
  return vm.waits.message;
}
