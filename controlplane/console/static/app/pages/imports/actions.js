/** What can be done with an import in each of its phases. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { forbidden } from "../../core/session.js";
import { table, tables } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { attempt } from "../../parts/notices.js";
import { ask, openDialog, openMenu } from "../../parts/overlay.js";
import { planCopy } from "./copy.js";
import { BackDialog, StartDialog } from "./handover.js";
import { isCloud } from "./words.js";

/** @import { ImportView } from "../../api" */
/** @typedef {import("../../parts/overlay.js").Item} Item */

/** The usual next steps as buttons, and the others in a menu. @param {{record: ImportView}} props */
export function Actions({ record }) {
  const { buttons, others } = itemsFor(record);
  return h(
    "span",
    { class: "buttons" },
    buttons.map(({ label, not, run }) =>
      h(Button, { key: label, not, label: `${label} ${record.name}`, onClick: run }, label),
    ),
    others.length > 0 &&
      h(Button, {
        look: "quiet",
        icon: "more",
        opens: true,
        label: `Actions for ${record.name}`,
        onClick: (event) => openMenu(event, others, record.name),
      }),
  );
}

/** @param {ImportView} record @returns {{buttons: Item[], others: Item[]}} */
function itemsFor(record) {
  const not = forbidden("imports:write");
  /** @param {string} label @param {(record: ImportView) => unknown} run @returns {Item} */
  const item = (label, run) => ({ label, not, run: () => run(record) });
  const again = item(record.copy ? "Copy again" : "Copy", copyAgain);
  const start = item("Start…", () => openDialog((close) => h(StartDialog, { record, close })));
  const back = item("Roll back…", () => openDialog((close) => h(BackDialog, { record, close })));
  const off = item("Confirm source VM is off…", confirmOff);
  const change = item("Edit plan…", changePlan);
  const trial = item("Boot test (isolated)", tryCopy);
  trial.not ||= record.copy ? "" : "there is no copy yet";
  /** @type {Item} */
  const end = { ...item("End import…", endImport), icon: "cross", danger: true };
  if (record.operation) {
    const isFixed = tables.operation.rows.get(record.operation)?.value.cancellable === false;
    return {
      buttons: isFixed ? [] : [item("Cancel", cancel)],
      others: record.phase === "starting" ? [off] : [],
    };
  }
  switch (record.phase) {
    case "not-copied":
      return { buttons: [again], others: [change, start, end] };
    case "copied":
      return { buttons: [again, start], others: [trial, change, end] };
    case "started":
    case "held":
      return { buttons: [back], others: [off, end] };
    case "stranded":
      return { buttons: [back], others: [...(record.vm ? [] : [start]), off, end] };
    default:
      return { buttons: [], others: [end] };
  }
}

/** @param {ImportView} record */
function copyAgain({ name, source, key, tenant_name: tenant }) {
  return attempt(`Copy ${name}`, () => send("POST", "/imports", { source, vm: key }, { tenant }));
}

/** @param {ImportView} record */
function changePlan(record) {
  const source = table("import-source").find(record.source);
  if (source) planCopy(source, record, record);
}

/** @param {ImportView} record */
function tryCopy({ name, copy, tenant_name: tenant }) {
  const path = `/backups/${segment(copy?.id ?? "")}/actions/verify`;
  return attempt(`Test the copy of ${name}`, () => send("POST", path, { boot: true }, { tenant }));
}

/** The operation of a start belongs to the tenant of its VM. @param {ImportView} record */
function cancel({ name, operation, phase, tenant_name }) {
  const path = `/operations/${segment(operation ?? "")}/actions/cancel`;
  const tenant = phase === "starting" ? tenant_name : undefined;
  return attempt(`Cancel ${name}`, () => send("POST", path, {}, { tenant }));
}

/** @param {ImportView} record */
function confirmOff(record) {
  const key = newKey();
  const path = `/imports/${segment(record.id)}/actions/confirm-off`;
  ask({
    title: `Confirm that the source VM ${record.old_name} is off`,
    text:
      `Use this only if ${record.source_name} is unreachable and you have made sure that the ` +
      "source VM is off and stays off. Otherwise both VMs will run with the same addresses. " +
      "This action is audited.",
    typed: record.name,
    verb: "Confirm power-off",
    run: () => send("POST", path, undefined, { key }),
  });
}

/** @param {ImportView} record */
function endImport(record) {
  const key = newKey();
  const source = table("import-source").find(record.source);
  const cost = isCloud(source)
    ? " The instance is not deleted, and keeps costing money: the page Clouds has its prices."
    : "";
  const text =
    record.phase === "started"
      ? "The imported VM is kept, and rollback is no longer possible. The source VM stays " +
        "powered off."
      : "No VM is deleted, here or at the source. A later import copies everything again.";
  ask({
    title: `End the import of ${record.name}?`,
    text: text + cost,
    verb: "End import",
    run: () => send("DELETE", `/imports/${segment(record.id)}`, undefined, { key }),
  });
}
