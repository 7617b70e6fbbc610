/**
 * Says what is wrong with a node, what that means for its VMs, and what to do, in this order.
 *
 * People read this at night, after a machine has died: the first sentence is what has happened, and
 * there is one thing to do first.
 */

import { h } from "../../../vendor/ui.js";
import { DrainProgress } from "../../actions/drain_progress.js";
import { confirmOff, drain, fence, isOff, removeNode } from "../../actions/node.js";
import { allowFencing, uncordon } from "../../actions/node_cordon.js";
import { counted, minute } from "../../core/format.js";
import { nodePath } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { tables } from "../../core/store.js";
import { isEnded } from "../../core/stream.js";
import { isUpdating } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { inHealthScope } from "../../parts/events.js";
import { Icon } from "../../parts/icon.js";
import { Ago, Band, Card } from "../../parts/page.js";
import { AnyVmLink } from "../../parts/vm_links.js";
import { FailingHardware } from "./hardware.js";
import { OtherMachine } from "./other_machine.js";
import { OverlayTrouble } from "./overlays.js";
import { useNodeVms } from "./vms.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @import { NodeFault, NodeRow, NodeView, OperationView, ReasonView, VmRow } from "../../api" */

/**
 * @param {{row: NodeRow, node: NodeView | undefined}} props `node` is undefined until it has been
 *   read
 */
export function Attention({ row, node }) {
  return [
    node && h(OtherMachine, { key: "other", row, node }),
    h(State, { key: "own", row, node }),
  ];
}

/** @param {{row: NodeRow, node: NodeView | undefined}} props */
function State({ row, node }) {
  if (isOff(row)) return h(Off, { row, node });
  if (isUpdating(row)) return h(Updating, { mark: row.maintenance });
  if (row.state !== "ready") return h(Silent, { row });
  const latest = latestDrain(row);
  return [
    ...row.faults.map((fault) => h(Fault, { key: fault.kind, fault })),
    node && h(FailingHardware, { key: "hardware", row, node }),
    node && h(OverlayTrouble, { key: "overlays", node }),
    row.needs_reboot &&
      h(
        Band,
        { key: "reboot", look: "info", actions: runsLink("Update nodes") },
        `${row.name} needs a reboot to finish an update of its packages.`,
      ),
    row.must_tell &&
      h(
        Band,
        { key: "restore", look: "warn" },
        `The cluster was restored from a backup, and ${row.name} has not reported its VMs since. ` +
          "It accepts no new VMs until then.",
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

/** @param {string} label */
function runsLink(label) {
  return h("a", { class: "button plain", href: "/nodes?tab=updates" }, label);
}

/** @param {{mark: import("../../api").NodeMaintenanceView}} props */
function Updating({ mark: { stage, detail, is_evacuated } }) {
  const hasFailed = stage === "failed";
  return h(
    Band,
    { look: hasFailed ? "bad" : "info", actions: runsLink("Show the run") },
    h("strong", null, hasFailed ? "Its update has failed" : `Rolling update, stage ${stage}`),
    detail && `: ${detail}`,
    is_evacuated && h("small", null, "No VM runs or starts here, and the node is not fenced."),
  );
}

/** What keeps a connected node from running VMs. @param {{fault: NodeFault}} props */
function Fault({ fault }) {
  const isSilent = fault.kind === "libvirt_silent";
  return h(
    Band,
    { look: "warn" },
    h("strong", null, "Not accepting new VMs"),
    `: ${fault.why}, since ${minute(fault.since)}.`,
    h(
      "small",
      null,
      isSilent
        ? "Its VMs are presumed to be running. Restart libvirtd on the node; this does not stop " +
            "VMs."
        : "The agent starts a test VM every 30 seconds. The node accepts VMs again once that " +
            "succeeds.",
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
  const not = forbidden("nodes:write");
  return h(
    Band,
    {
      look: "warn",
      actions: [
        row.hands_off && h(Button, { not, onClick: () => allowFencing(row) }, "Enable fencing…"),
        h(Button, { icon: "check", not, onClick: () => uncordon(row) }, "Uncordon"),
      ],
    },
    h("strong", null, "Cordoned"),
    row.cordon_reason && `: ${row.cordon_reason}`,
    h(
      "small",
      null,
      "No new VMs are placed on this node. Existing VMs keep running.",
      row.hands_off &&
        " Automatic fencing is disabled: if the node fails, HA waits for an administrator.",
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
  "watchdog_running",
]);

/**
 * A watchdog's reason has the suffix `_expected` while it needs no person, as during a reboot.
 * @param {NodeRow} row
 */
function holdOf({ not_switched_off: hold, left_at, allocated }) {
  if (!hold?.code.endsWith("_expected")) return hold;
  return left_at || !allocated.vms ? null : { ...hold, code: hold.code.replace("_expected", "") };
}

/** @param {{row: NodeRow}} props */
function Silent({ row }) {
  const hold = holdOf(row);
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
      hasLeft
        ? `The agent of ${row.name} was stopped at `
        : `${row.name} has been unreachable since `,
      `${minute(since)} `,
      h("small", null, h(Ago, { at: since })),
    ),
    h(
      "p",
      null,
      vms
        ? h("strong", null, `Its ${vms === 1 ? "VM" : `${vms} VMs`} may still be running.`)
        : h("strong", null, "It has no VMs."),
      vms > 0 &&
        ` HA restarts no VMs until ${row.name} is confirmed off, because running a VM twice ` +
          "corrupts its disks.",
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
    return h("p", null, "The node has no power devices, so you must confirm that it is off.");
  }
  if (hold && PASSING.has(hold.code)) {
    return h("p", null, "Fencing is delayed: ", hold.message);
  }
  if (hold) return h("p", null, "Automatic fencing is blocked: ", hold.message);
  if (fencing) {
    const isBegun = fencing.details?.type === "fence" && fencing.details.term !== "";
    return h(
      "p",
      null,
      isBegun
        ? `${row.name} is being fenced (powered off). `
        : `${row.name} will be fenced (powered off) if it stays unreachable. `,
      "HA then restarts its VMs on other nodes, and the node is powered on again. No action " +
        "is needed.",
    );
  }
  if (hasLeft) {
    return h("p", null, "This is normal during a reboot. The node reconnects automatically.");
  }
  if (!row.allocated.vms) return null;
  return h(
    "p",
    null,
    "HA cannot restart these VMs: they are stopped or have local disks, so they wait for the " +
      "node. Replicated VMs can start from a standby copy once the node is confirmed off.",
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
    text:
      "Check the server or its management controller (iDRAC, iLO, IPMI). An unreachable node " +
      "may still be running.",
  }),
  confirm: (row) => ({
    text:
      "If the node is powered off or unplugged, confirm it. HA then restarts its VMs on other " +
      "nodes.",
    label: `Confirm that ${row.name} is off…`,
    run: () => confirmOff(row),
  }),
  agent: (row) => ({
    text: [
      `If ${row.name} is running, check its agent: `,
      h("code", null, "journalctl -u novacron-agent"),
      ". No further action is needed once the node is online.",
    ],
  }),
  repair: (row) => ({
    text: [
      `If ${row.name} is off, power it on. If it is running, check its agent: `,
      h("code", null, "journalctl -u novacron-agent"),
      ".",
    ],
  }),
  never: (row) => ({
    text:
      "If the node is permanently lost, confirm that it is off. You can then review the data " +
      "loss and remove it.",
    label: `Confirm that ${row.name} is off…`,
    run: () => confirmOff(row),
  }),
  devices: (row) => ({
    text: "If the node is running, check why its power devices do not respond.",
    label: "Show power devices",
    href: `${nodePath(row)}?tab=power`,
  }),
  uncordon: (row) => ({
    text: "If maintenance is finished, uncordon the node to re-enable automatic fencing.",
    label: "Uncordon",
    run: () => uncordon(row),
  }),
  network: () => ({
    text: "Check the network first: switches and cables are more likely to fail than many machines at once.",
    label: "Show unreachable nodes",
    href: "/nodes?q=state:unreachable",
  }),
  fence: (row) => ({
    text: `If ${row.name} itself has failed, fence it manually.`,
    label: `Fence ${row.name}…`,
    run: () => fence(row),
  }),
  store: () => ({
    text: "Repair etcd first: it would lose quorum without this node.",
    label: "Show etcd members",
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
      h(Button, { not, onClick: () => confirmOff(row) }, "Confirm power-off…"),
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
  const vms = useNodeVms(row);
  const count = row.allocated.vms;
  const off = node?.off;
  const device = off?.by_watchdog ? "watchdog" : "power devices";
  const proof =
    off && (off.proof === "device" ? `fenced by its ${device}` : `confirmed by ${off.by}`);
  const isFenced = openOperation(row.id, "node.fence") !== undefined;
  return h(
    "section",
    { class: "trouble off", "aria-label": `What to do about ${row.name}` },
    h(
      "h2",
      null,
      h(Icon, { name: "stop" }),
      `${row.name} has been off since ${minute(row.off_at)} `,
      h("small", null, h(Ago, { at: row.off_at }), proof && `, ${proof}`),
    ),
    h(
      "p",
      null,
      h(
        "strong",
        null,
        count
          ? `${counted(count, "VM")} ${count === 1 ? "is" : "are"} left on this node.`
          : "No VM is left on this node.",
      ),
    ),
    vms.length > 0 && h(Left, { vms, row }),
    isFenced
      ? h("p", null, "The node is powered on again when fencing completes. No action is needed.")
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
        `Repair ${row.name} and power it on. It rejoins automatically and starts the VMs that ` +
          "are waiting for it.",
      ),
    ),
    h(
      "li",
      null,
      h(
        "span",
        null,
        "If the node is permanently lost, remove it. You can review the data loss first.",
      ),
      h(
        Button,
        { look: "danger", not: forbidden("nodes:write"), onClick: () => removeNode(row) },
        `Permanently remove ${row.name}…`,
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
          .map((vm, index) => [index > 0 && ", ", h(AnyVmLink, { vm, tab: "placement" })]),
        members.length > NAMES_SHOWN && [
          " and ",
          h(
            "a",
            {
              href: inHealthScope(`/vms?q=${encodeURIComponent(`node:${row.name}`)}`),
            },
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
  if (vm.power === "stopped") return "stopped; will move to another node when started";
  // Nothing stands against a new node, so it gets one as soon as others have started.
  if (!vm.waits || vm.waits.code === "node_off") return "about to start on other nodes";
  return vm.waits.message;
}
