/** The forms that add and change a standby. */

import { segment, send } from "../../core/api.js";
import { may } from "../../core/session.js";
import { choices, labelsOf, numberOf, openForm } from "../../parts/form.js";
import { afterLoss } from "./words.js";

/** @import { StandbyView } from "../../api" */
/** @typedef {import("../../parts/form.js").FormField} FormField */
/** @typedef {import("../../parts/form.js").Values} Values */

/** @type {FormField} */
const LABELS = {
  name: "labels",
  label: "VMs with the labels",
  hint: "such as tier=gold; later VMs too",
  required: true,
  when: ({ vm }) => !vm,
};

/** @type {FormField[]} */
const FIELDS = [
  { name: "every", label: "Seconds between copies", type: "number", pointer: "/every_s" },
  { name: "keep", label: "Copies to keep", type: "number" },
  {
    name: "loss",
    label: "When a VM's node is proven off",
    type: "choice",
    pointer: "/on_node_loss",
    options: ["wait", "restart"].map((value) => ({ value, label: afterLoss(value) })),
    hint: "a VM that starts from a copy lacks what it has written since",
  },
  {
    name: "node",
    label: "Node for the copies",
    type: "choice",
    options: () => choices("node", "the best one"),
    when: () => may("nodes:read"),
  },
  { name: "pool", label: "Pool for the copies", hint: "empty: like the VM's disks" },
  {
    name: "limit",
    label: "Limit of each transfer in MiB/s",
    type: "number",
    pointer: "/mib_per_s",
    hint: "0: none",
  },
];

/** @param {{name: string}} [vm] the only VM that it is for */
export function addStandby(vm) {
  /** @type {FormField} */
  const which = {
    name: "vm",
    label: "For",
    type: "choice",
    options: () => choices("vm", "all VMs with some labels"),
  };
  openForm({
    title: vm ? `Add a standby for ${vm.name}` : "Add standby",
    verb: "Add",
    text: "The copies count a second time towards the tenant's disk quota.",
    values: { name: vm?.name, vm: vm?.name, every: 300, keep: 3, loss: "wait", limit: 0 },
    fields: [
      { name: "name", label: "Name", required: true },
      ...(vm ? [] : [which, LABELS]),
      ...FIELDS,
    ],
    send: (values, key) => {
      const order = { name: values.name, vm: values.vm || undefined, ...orderOf(values) };
      return send("POST", "/standbys", order, { key });
    },
  });
}

/** @param {StandbyView} standby */
export function changeStandby(standby) {
  const node = standby.node_name ?? "";
  openForm({
    title: `Change ${standby.name}`,
    verb: "Change",
    values: {
      vm: standby.vm,
      labels: Object.entries(standby.labels)
        .map((pair) => pair.join("="))
        .join(" "),
      every: standby.every_s,
      keep: standby.keep,
      loss: standby.on_node_loss,
      node,
      pool: standby.pool,
      limit: standby.mib_per_s,
    },
    fields: [
      { ...LABELS, hint: "VMs that no standby covers any more lose their copies" },
      ...FIELDS,
    ],
    send: (values, key) => {
      const order = orderOf(values);
      // Members of a tenant may not name a node, not even the present one.
      const place = values.node === node ? { node: undefined } : { any_node: !values.node };
      const changes = { ...order, ...place, any_pool: !order.pool };
      return send("PATCH", `/standbys/${segment(standby.id)}`, changes, { key });
    },
  });
}

/** @param {Values} values */
function orderOf(values) {
  return {
    labels: values.vm ? undefined : labelsOf(values.labels),
    every_s: numberOf(values.every),
    keep: numberOf(values.keep),
    on_node_loss: values.loss,
    node: values.node || undefined,
    pool: (values.pool ?? "").trim() || undefined,
    mib_per_s: numberOf(values.limit),
  };
}
