/** What is to be known first about a VM: why it waits, what is under way, what has failed. */

import { h, useState } from "../../../vendor/ui.js";
import { FAULTS, inWords } from "../../core/advice.js";
import { newKey, send } from "../../core/api.js";
import { slowNow } from "../../core/clock.js";
import { bytes, duration, fullTime, sentence } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { vmPath, vmPathById } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { encryptedDisk, stepInWords } from "../../core/steps.js";
import { tables } from "../../core/store.js";
import { isEnded, progress } from "../../core/stream.js";
import { Button } from "../../parts/button.js";
import { attempt } from "../../parts/notices.js";
import { Ago, Band, Meter, Words } from "../../parts/page.js";
import { ReturnButton } from "./cloud.js";
import { LinksDown, Unconnected } from "./nics.js";

/** @import { MovedView, OperationView, PeerMigrationView, Problem, ReasonView, VmRow, VmView } from "../../api" */

/** A failure of the last hour can be news to those who come here because of it. */
const NEWS_MS = 3_600_000;

/** @type {Record<string, string>} */
const WORK = {
  "vm.create": "Creating the VM",
  "vm.start": "Starting the VM",
  "vm.shutdown": "Shutting down",
  "vm.stop": "Powering off",
  "vm.soft_shutdown": "Shutting down by schedule",
  "vm.reboot": "Rebooting",
  "vm.reset": "Resetting",
  "vm.pause": "Pausing",
  "vm.resume": "Resuming",
  "vm.delete": "Deleting the VM",
  "vm.change": "Changing the running VM",
  "vm.add_nic": "Adding a NIC",
  "vm.remove_nic": "Removing a NIC",
  "vm.set_nic": "Changing a NIC",
  "vm.migrate": "Migrating to another node",
  "vm.clone": "Cloning",
  "vm.snapshot": "Taking a snapshot",
  "vm.standby_start": "Starting from a standby copy",
  "vm.import": "Importing",
  "vm.peer_migrate": "Migrating from another cluster",
  "vm.cloud_migrate": "Moving to a cloud",
  "vm.cloud_return": "Returning from a cloud",
  "vm.encrypt": "Encrypting its disks",
  "vm.export": "Exporting its disks",
  "image.capture": "Creating an image",
};

const WITH_STEPS = new Set(["vm.peer_migrate", "vm.cloud_migrate", "vm.cloud_return"]);

/** @param {{row: VmRow, vm: VmView | undefined}} props `vm` is undefined until it is read */
export function Notes({ row, vm }) {
  const own = tables.operation.all().filter((each) => each.target === row.id);
  own.sort((one, other) => Date.parse(other.created_at) - Date.parse(one.created_at));
  const open = own.filter((each) => !isEnded(each));
  const captures = tables.operation
    .all()
    .filter(
      (each) => each.kind === "image.capture" && each.tenant === row.tenant && !isEnded(each),
    );
  // An encryption reports the failure of its move.
  const last = own.find((each) => !encryptedDisk(each));
  const isNews = last && slowNow.value - Date.parse(last.updated_at) < NEWS_MS;
  return [
    row.peer_migration && h(PeerMigration, { key: "peer", move: row.peer_migration }),
    vm?.moved && h(Moved, { key: "moved", row, moved: vm.moved }),
    row.waits && h(Waits, { key: "waits", row, waits: row.waits, fault: vm?.status.fault }),
    row.phase === "Crashed" && !row.waits && h(Crashed, { key: "crashed", row, vm }),
    vm && h(Unconnected, { key: "unconnected", vm }),
    vm && h(LinksDown, { key: "links", vm }),
    vm && h(Violations, { key: "violations", vm }),
    ...open.map((operation) => h(Work, { key: operation.id, operation })),
    ...captures.map((operation) => h(Capture, { key: operation.id, operation, row })),
    isNews && last.state === "failed" && h(Failure, { key: last.id, operation: last, row }),
    isNews && last.kind === "vm.change" && h(Changed, { key: "changed", operation: last }),
  ];
}

/** @param {{row: VmRow, moved: MovedView}} props */
function Moved({ row, moved: { cloud, vm } }) {
  const there = vm && tables.vm.rows.get(vm)?.value;
  return h(
    Band,
    { look: "info", actions: h(ReturnButton, { row }) },
    h("strong", null, `Held for its move to cloud ${cloud}.`),
    h(
      "div",
      null,
      there && [
        "It is ",
        h("a", { href: vmPathById(there.id, there.name) }, there.name),
        " there. ",
      ],
      "This original keeps the old disks until you delete it, and cannot be started.",
    ),
  );
}

/** @param {{move: PeerMigrationView}} props */
function PeerMigration({ move: { stage, peer, vm, since, waits_for: awaited } }) {
  if (stage === "standby") {
    const title = h("strong", null, `Standby of a VM in ${peer}.`);
    const plans = h("a", { href: "/standbys?tab=recovery" }, "recovery plan");
    return h(Band, { look: "info" }, title, h("div", null, "Only its ", plans, " can start it."));
  }
  const arrives = stage === "arriving" || stage === "received";
  const [title, text] =
    stage === "migrated"
      ? [
          `Migrated to ${peer} on ${fullTime(since)}.`,
          `It is ${vm} there. This VM keeps the old disks until you delete it, and cannot be ` +
            "started. If the guest is off there and stays off, novacron vm reclaim takes it back.",
        ]
      : [
          stage === "resuming"
            ? `The migration to ${peer} was cancelled.`
            : `Migrating ${arrives ? "from" : "to"} ${peer}.`,
          awaited && `Waiting for ${awaited}.`,
        ];
  return h(Band, { look: "info" }, h("strong", null, title), h("div", null, text));
}

/** @param {{vm: VmView}} props */
function Violations({ vm }) {
  const { data } = useRead("/violations", [vm.updated_at], { query: { vm: vm.id } });
  return data?.items.map(({ rule, rule_name, message, error, exempt_until, exempt_reason }) => {
    const name = `admission rule ${rule_name}`;
    let text = error ? `The ${name} cannot be evaluated: ${error}` : `Violates ${name}: ${message}`;
    if (exempt_until)
      text = `Exempt from ${name} until ${fullTime(exempt_until)}: ${exempt_reason}`;
    return h(Band, { key: rule, look: exempt_until ? "info" : "warn" }, text);
  });
}

/**
 * Why the VM is not as wanted, and what helps.
 * @param {{row: VmRow, waits: ReasonView, fault: Problem | null | undefined}} props
 */
function Waits({ row, waits, fault }) {
  const { code, message } = waits;
  const errors = fault?.errors ?? [];
  const advice = FAULTS[code];
  return h(
    Band,
    {
      look: fault ? "bad" : "warn",
      actions:
        advice?.link &&
        h("a", { class: "button plain", href: `${vmPath(row)}?tab=${advice.tab}` }, advice.link),
    },
    h("strong", null, sentence(inWords(message))),
    errors.length > 0 &&
      h(
        "ul",
        null,
        errors.map((each) => h("li", null, each.message)),
      ),
    advice && h("div", null, advice.text),
    h(
      "small",
      null,
      [code, fault?.request_id && `request ${fault.request_id}`].filter(Boolean).join(" · "),
    ),
  );
}

/** @param {{row: VmRow, vm: VmView | undefined}} props */
function Crashed({ row, vm }) {
  const next = vm?.spec.ha.restart
    ? "The VM is restarted automatically, with a longer delay after each crash."
    : "Automatic restart is disabled. Start the VM manually.";
  return h(
    Band,
    {
      look: "bad",
      actions: h(
        "a",
        { class: "button plain", href: `${vmPath(row)}?tab=console&kind=serial` },
        "Show console log",
      ),
    },
    h("strong", null, "The guest has crashed."),
    h("div", null, next),
  );
}

/**
 * The target of a capture is an image, and only that names the VM.
 * @param {{operation: OperationView, row: VmRow}} props
 */
function Capture({ operation, row }) {
  const image = useRead(`/images/${operation.target}`).data;
  return image?.from_vm?.vm === row.name && h(Work, { operation });
}

/** An operation that is under way. @param {{operation: OperationView}} props */
function Work({ operation }) {
  const now = progress.value.get(operation.id);
  const figures = now?.progress ?? operation.progress;
  const disk = encryptedDisk(operation);
  const cancel = () => {
    const key = newKey();
    return attempt(`Cancel ${operation.kind}`, () =>
      send("POST", `/operations/${operation.id}/actions/cancel`, {}, { key }),
    );
  };
  return h(
    Band,
    {
      look: "info",
      actions:
        operation.cancellable &&
        h(Button, { not: forbidden("operations:write"), onClick: cancel }, "Cancel"),
    },
    h(
      "span",
      null,
      disk ? `Encrypting disk ${disk}` : (WORK[operation.kind] ?? words(operation.kind)),
    ),
    WITH_STEPS.has(operation.kind) && ` · ${stepInWords(operation.phase, operation.kind)}`,
    now?.detail && ` · ${now.detail}`,
    h(
      "span",
      { class: "quiet" },
      " · requested by ",
      operation.by,
      " ",
      h(Ago, { at: operation.created_at }),
    ),
    figures &&
      h(
        "div",
        { class: "vm-progress" },
        h(Meter, { value: figures.percent, max: 100, label: "Progress" }),
        h(
          "span",
          { class: "quiet" },
          [
            figures.bytes_total &&
              `${bytes(figures.bytes_done ?? 0)} of ${bytes(figures.bytes_total)}`,
            figures.eta_s !== null && `about ${duration(figures.eta_s)} left`,
          ]
            .filter(Boolean)
            .join(" · "),
        ),
      ),
  );
}

/** Whether a guest uses what it has got. @param {{operation: OperationView}} props */
function Changed({ operation: { id, state, notes, updated_at: at } }) {
  const [closed, setClosed] = useState("");
  if (closed === id || state !== "succeeded" || !notes.length) return null;
  const onClick = () => setClosed(id);
  return h(
    Band,
    { look: "info", actions: h(Button, { look: "quiet", icon: "cross", label: "Close", onClick }) },
    h("strong", null, "The VM was changed ", h(Ago, { at })),
    notes.map((text) => h("div", null, h(Words, { text }))),
  );
}

/** @param {{operation: OperationView, row: VmRow}} props */
function Failure({ operation, row }) {
  const [isClosed, setClosed] = useState(false);
  const { error } = operation;
  // The VM's own fault says the same.
  if (isClosed || !error || error.code === row.waits?.code || error.code === "superseded")
    return null;
  const errors = error.errors ?? [];
  return h(
    Band,
    {
      look: "bad",
      actions: h(Button, {
        look: "quiet",
        icon: "cross",
        label: "Close",
        onClick: () => setClosed(true),
      }),
    },
    h("strong", null, `${words(operation.kind)} failed: `),
    error.detail || error.title,
    errors.length > 0 &&
      h(
        "ul",
        null,
        errors.map((each) => h("li", null, each.message)),
      ),
    FAULTS[error.code] && h("div", null, FAULTS[error.code]?.text),
    h("small", null, error.code, " · ", h(Ago, { at: operation.updated_at })),
  );
}

/** @param {string} kind such as vm.grow_disk */
function words(kind) {
  return sentence(
    kind
      .slice(kind.indexOf(".") + 1)
      .replaceAll("_", " ")
      .replace(/\bnic$/, "NIC"),
  );
}
