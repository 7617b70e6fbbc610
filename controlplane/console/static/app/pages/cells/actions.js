/** The hub's dialogs: joining, changing and removing a cell, and creating a VM in any cell. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { quoted } from "../../core/format.js";
import { openCell } from "../../core/router.js";
import { openForm } from "../../parts/form.js";
import { ask } from "../../parts/overlay.js";

/** @import { CellView } from "../../api" */
/** @import { FormField, Values } from "../../parts/form.js" */

/** @type {FormField} */
const LABELS = { name: "labels", label: "Labels", hint: "such as region=eu, separated by spaces" };

/** @param {string} [text] */
function termsOf(text = "") {
  return text.split(/[\s,]+/).filter(Boolean);
}

/** @param {string} [text] */
function labelsOf(text) {
  const pairs = termsOf(text).map((term) => term.split("="));
  return Object.fromEntries(pairs.map(([key = "", ...value]) => [key, value.join("=")]));
}

/** @param {boolean} isFirst the hub has no name yet @param {() => void} after */
export function joinCell(isFirst, after) {
  /** @param {Values} values */
  const orderOf = ({ name, token, labels, hub_name: hubName }) => ({
    name: name.trim(),
    token: token.trim(),
    labels: labelsOf(labels),
    ...(isFirst && { hub_name: hubName.trim() }),
  });
  openForm({
    title: "Join cell",
    verb: "Join",
    text: "Create a join token in the other cluster first. This cluster then is its hub.",
    fields: [
      { name: "name", label: "Name of the cell", required: true, codes: ["name_taken"] },
      { name: "token", label: "Join token", type: "lines", required: true },
      LABELS,
      { name: "hub_name", label: "Name of this cluster", required: true, when: () => isFirst },
    ],
    command: ({ name }) => `novacron cell join ${quoted(name || "NAME")} TOKEN`,
    async confirm(values) {
      const plan = await send("POST", "/cells", orderOf(values), { query: { dry_run: true } });
      if (!("clashes" in plan)) return null;
      const lines = [
        `Roles from this hub count there up to ${plan.at_most}.`,
        ...plan.clashes.map(({ kind, name, becomes, shared }) =>
          shared ? `The ${kind} ${name} is shared.` : `The ${kind} ${name} is ${becomes} there.`,
        ),
        ...plan.unmatched.map((name) => `The cell would share ${name}, which this hub lacks.`),
      ];
      const text = lines.map((line) => h("p", null, line));
      return { title: `Join ${plan.name}?`, text, verb: "Join" };
    },
    send: (values, key) => send("POST", "/cells", orderOf(values), { key }),
    after,
  });
}

/**
 * @param {Pick<CellView, "name" | "labels"> & Partial<CellView>} cell without `id`, this cluster
 * @param {() => void} after
 */
export function changeLabels({ id, name, labels, is_hub: isHub }, after) {
  const path = id ? `/cells/${segment(id)}` : "/federation/labels";
  const terms = Object.entries(labels).map(([key, value]) => `${key}=${value}`);
  openForm({
    title: `Edit ${name}`,
    verb: "Save",
    values: { labels: terms.join(" ") },
    fields: [
      LABELS,
      {
        name: "ca",
        label: "CA certificate",
        type: "lines",
        hint: "only after a CA rotation that the hub has missed",
        when: () => Boolean(id) && !isHub,
      },
      { name: "force", label: "Force: also if placement rules leave VMs no node", type: "check" },
    ],
    send({ labels: text, ca, force }, key) {
      const changes = { labels: labelsOf(text), force: !!force, ...(ca && { ca }) };
      return send("PATCH", path, changes, { key });
    },
    after,
  });
}

/** @param {CellView} cell @param {() => void} after */
export function removeCell({ id, name }, after) {
  const key = newKey();
  ask({
    title: `Remove the cell ${name}?`,
    text: "It keeps its tenants and VMs, and disables the accounts that it has from this hub.",
    typed: name,
    verb: "Remove",
    run: () => send("DELETE", `/cells/${segment(id)}`, undefined, { key }).then(after),
  });
}

/** @param {readonly CellView[]} cells */
export function createVm(cells) {
  /** @param {Values} values @param {{key?: string, dryRun?: boolean}} options */
  const create = ({ name, template, labels, prefer }, { key, dryRun }) => {
    const query = { cell_label: termsOf(labels), prefer, dry_run: dryRun };
    const order = { name: name.trim(), template: template.trim() };
    return send("POST", "/federation/vms", order, { key, query });
  };
  openForm({
    title: "Create VM in any cell",
    verb: "Create",
    values: { prefer: "capacity" },
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"] },
      { name: "template", label: "Template", hint: "the cell must have it", required: true },
      { ...LABELS, label: "Labels of the cell" },
      {
        name: "prefer",
        label: "Prefer",
        type: "choice",
        options: [
          { value: "capacity", label: "Most free capacity" },
          { value: "price", label: "Lowest price" },
        ],
      },
    ],
    command: ({ name, template }) =>
      `novacron --all-cells vm create ${quoted(name || "NAME")} --template ${quoted(template || "TEMPLATE")}`,
    async confirm(values) {
      const plan = await create(values, { dryRun: true });
      // If no cell fits, the creation is refused with the reasons.
      if (!("cells" in plan) || !plan.cell) return null;
      const text = plan.cells.map(({ cell, reason, price, currency }) =>
        h(
          "p",
          null,
          `${cell}: ${reason || "fits"}${price ? `, ${price} ${currency} a month` : ""}`,
        ),
      );
      return { title: `Create it in ${plan.cell}?`, text, verb: "Create" };
    },
    send: (values, key) => create(values, { key }),
    after(created) {
      if (!("operation" in created)) return;
      const owner = cells.find(({ name }) => name === created.cell);
      openCell(owner, `/vms/${segment(created.operation.target)}`, created.operation.tenant);
    },
  });
}
