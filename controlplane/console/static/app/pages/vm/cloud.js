/** The parts of the page of a VM at a cloud: its instance with the price, and its serial log. */

import { h, useEffect, useState } from "../../../vendor/ui.js";
import { returnFromCloud } from "../../actions/vm.js";
import { address, answered, headers, send } from "../../core/api.js";
import { gib, mib, sentence } from "../../core/format.js";
import { cloudMoney, NOT_INCLUDED } from "../../core/money.js";
import { useRead } from "../../core/read.js";
import { vmPath } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { tables } from "../../core/store.js";
import { Labels } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { LatestEvents } from "../../parts/events.js";
import { labelsOf, openForm } from "../../parts/form.js";
import { Ago, Band, Card, Empty, Facts, Loading, ProblemBand } from "../../parts/page.js";
import { Copied } from "./summary.js";

/** @import { VmRow, VmView } from "../../api" */

const LOG_BYTES = 64 * 1024;
// biome-ignore lint/suspicious/noControlCharactersInRegex: a guest's colours and cursor moves
const CONTROLS = /\u001b\[[0-9;?]*[A-Za-z]|[\u0000-\u0008\u000b-\u001f]/g;

/** @param {{row: VmRow, vm?: VmView}} props */
export function CloudNotes({ row, vm }) {
  const fault = vm?.status.fault;
  const original = tables.vm.rows.get(vm?.cloud?.original ?? "")?.value;
  return [
    row.cloud_as_of &&
      h(
        Band,
        { look: "warn" },
        `The cloud ${row.cloud} does not answer. The VM is shown as of `,
        h(Ago, { at: row.cloud_as_of }),
      ),
    fault && h(Band, { look: "bad" }, sentence(fault.detail || fault.title)),
    row.cloud_held &&
      h(
        Band,
        { look: row.phase === "Running" ? "bad" : "warn" },
        "Held: its original was freed, so this VM must stay stopped. It has the data written at " +
          "the cloud, and is billed until you delete it.",
      ),
    !row.cloud_held &&
      original?.moved_to &&
      h(
        Band,
        { look: "info", actions: h(ReturnButton, { row }) },
        "Moved here from ",
        h("a", { href: vmPath(original) }, original.name),
        ", which stays stopped and held. NovaCron cannot verify the boot: see the serial log.",
      ),
  ];
}

/** @param {{row: VmRow}} props */
export function ReturnButton({ row }) {
  const onClick = () => returnFromCloud(row);
  return h(Button, { not: forbidden("vms:write"), onClick }, "Return from cloud…");
}

/** @param {{vm: VmView, row: VmRow}} props */
export function InstanceTab({ vm, row }) {
  const { data: price, problem, reload } = useRead(`/vms/${vm.id}/cloud-price`, [row]);
  const { cloud, spec } = vm;
  if (!cloud) return null;
  const addresses = vm.status.addresses.map((text) =>
    h(
      "div",
      null,
      h(Copied, { text, name: "the address" }),
      cloud.public_addresses.includes(text) && h("span", { class: "quiet" }, " public"),
    ),
  );
  const disks = cloud.disks.map(({ id, type, size_gib: size, deleted_with_vm: isDeleted }) =>
    h("div", null, `${gib(size)} ${type} ${id}`, !isDeleted && " (stays after a deletion)"),
  );
  const artifacts = (price?.artifacts ?? []).map(({ kind, id, size_gib: size, price: amount }) =>
    h("div", null, `${kind} ${id}, ${gib(size)}: ${cloudMoney(amount, price?.currency)}`),
  );
  const editing = h(Button, { not: forbidden("vms:write"), onClick: () => edit(vm) }, "Edit");
  return [
    h(
      "div",
      { class: "columns wide" },
      h(
        Card,
        { title: "Instance", actions: editing },
        h(Facts, {
          facts: [
            ["Addresses", addresses.length ? addresses : "none"],
            ["Size", `${cloud.type} · ${spec.vcpus} vCPU · ${mib(spec.memory_mib)}`],
            ["Disks", disks.length > 0 && disks],
            ["Stop", cloud.stop_loses && `Refused: it would lose ${cloud.stop_loses}`],
            ["Description", vm.description],
            ["Labels", Object.keys(vm.labels).length > 0 && h(Labels, { labels: vm.labels })],
            ["Protected", vm.protected && "Yes (cannot be deleted)"],
            [cloud.adopted ? "Adopted" : "Created", h(Ago, { at: vm.created_at })],
            ["Instance ID", h("span", { class: "mono" }, cloud.instance ?? "not confirmed yet")],
            ["ID", h("span", { class: "mono" }, vm.id)],
          ],
        }),
      ),
      h(
        Card,
        { title: "Monthly cost" },
        h(ProblemBand, { problem, retry: reload }),
        price &&
          h(Facts, {
            facts: [
              ["If running", cloudMoney(price.running, price.currency)],
              ["If stopped", cloudMoney(price.stopped, price.currency)],
              ["Also billed", artifacts.length > 0 && artifacts],
              ["No price for", price.unpriced.join(", ")],
            ],
          }),
        h("p", { class: "quiet" }, NOT_INCLUDED),
      ),
    ),
    h(Card, { title: "Recent events" }, h(LatestEvents, { object: vm.id, last: 6 })),
  ];
}

/** @param {VmView} vm */
function edit(vm) {
  const pairs = Object.entries(vm.labels).map((pair) => pair.join("="));
  const removed = Object.fromEntries(Object.keys(vm.labels).map((name) => [name, null]));
  openForm({
    title: `Edit ${vm.name}`,
    verb: "Save",
    values: { ...vm, labels: pairs.join(" ") },
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"] },
      { name: "description", label: "Description" },
      { name: "labels", label: "Labels", hint: "Example: tier=web env=prod" },
      { name: "protected", label: "Protect from deletion", type: "check" },
    ],
    send: ({ name, description, labels, protected: isProtected }, key) => {
      const patch = { name, description, labels: { ...removed, ...labelsOf(labels) } };
      return send("PATCH", `/vms/${vm.id}`, { ...patch, protected: isProtected }, { key });
    },
  });
}

/** @param {{vm: VmView}} props */
export function LogTab({ vm }) {
  const [log, setLog] = useState(/** @type {string | Error | null} */ (null));
  const isMissing = ["instance_gone", "tag_missing"].includes(vm.status.fault?.code ?? "");
  const hasLog = !!vm.cloud?.instance && !isMissing;
  const load = () =>
    answered(address(`/vms/${vm.id}/console-log`, { offset: -LOG_BYTES, limit: LOG_BYTES }), {
      headers: headers(),
    })
      .then((response) => response.text())
      .then(setLog, setLog);
  useEffect(() => {
    if (hasLog) void load();
  }, [hasLog]);
  if (!hasLog) return h(Empty, null, "The VM has no instance whose log could be read.");
  return h(
    Card,
    { title: "Serial log", actions: h(Button, { onClick: load }, "Refresh") },
    h("p", { class: "quiet" }, "The provider's copy of the log can be minutes behind."),
    log === null && h(Loading, {}),
    log instanceof Error && h(ProblemBand, { problem: log }),
    typeof log === "string" && h("pre", null, log.replace(CONTROLS, "") || "No output yet."),
  );
}
