/** The dialog that copies one VM of a source, and plans again after each change of its form. */

import { h, useRef, useState } from "../../../vendor/ui.js";
import { usePlan } from "../../actions/plan.js";
import { tenant as chosenTenant, send } from "../../core/api.js";
import { useRead } from "../../core/read.js";
import { Button } from "../../parts/button.js";
import { ChipsField, SelectField, TextField } from "../../parts/fields.js";
import { choices } from "../../parts/form.js";
import { networkChoices } from "../../parts/networks.js";
import { Dialog, openDialog } from "../../parts/overlay.js";
import { ProblemBand } from "../../parts/page.js";
import { unmappedNetworks } from "./networks.js";
import { useOrder } from "./order.js";
import { Plan, whyNot } from "./plan.js";

/** @import { ImportSourceView, ImportView, NewImportInput } from "../../api" */
/** @typedef {{key: string, old_name: string}} OldVm */
/** What is in the form; an empty or missing value changes nothing. @typedef {Record<string, string>} Values */

const NETWORKS_MAX = 500;
const HARDWARE = [
  { name: "firmware", label: "Firmware", values: ["bios", "uefi"] },
  {
    name: "disk_bus",
    label: "Disk controller",
    values: ["virtio-blk", "virtio-scsi", "pvscsi", "lsi-sas", "sata"],
  },
  {
    name: "nic_model",
    label: "NIC model",
    values: ["virtio-net", "vmxnet3", "e1000", "e1000e"],
  },
  { name: "windows", label: "Windows guest", values: ["yes", "no"] },
];

/** @param {ImportSourceView} source @param {OldVm} vm @param {ImportView} [record] its import */
export function planCopy(source, vm, record) {
  openDialog((close) => h(CopyDialog, { source, vm, record, close }));
}

/** @param {{source: ImportSourceView, vm: OldVm, record?: ImportView, close: () => void}} props */
function CopyDialog({ source, vm, record, close }) {
  const [values, setValues] = useState(
    /** @type {Values} */ ({ tenant: record?.tenant_name || chosenTenant.value || "default" }),
  );
  const [networks, setNetworks] = useState(/** @type {Values} */ ({}));
  const [round, setRound] = useState(0);
  const order = orderOf(source, vm, values, networks);
  const { tenant } = values;
  /** @type {import("./plan.js").Answer} */
  const answer = usePlan("/imports", order, round, tenant);
  const { plan } = answer;
  // The store has the networks of the tenant that is chosen above all pages.
  const usable = useRead("/networks", [], { query: { limit: NETWORKS_MAX }, tenant });
  const { problem, run, forget } = useOrder(async (key) => {
    await send("POST", "/imports", order, { key, tenant });
    close();
  });
  // A network stays in the form after the plan has ceased to miss it.
  const seen = useRef(/** @type {Map<string, string>} */ (new Map())).current;
  for (const there of plan ? unmappedNetworks(plan) : []) seen.set(there, "");
  for (const [there, here] of Object.entries(plan?.networks ?? {})) seen.set(there, here);
  /** @param {string} name */
  const bound = (name) => ({
    value: values[name] ?? "",
    onChange: (/** @type {string} */ value) => {
      forget();
      setValues({ ...values, [name]: value });
    },
  });
  const unchanged = record ? "as in the last copy" : "same as source";
  // The fields stay while a fault in them leaves the dialog without a plan.
  const isBare = plan?.kind === "disk" || !!values.disks || !!values.nic;
  const tenants = choices("tenant").filter((each) => each.value !== "default");
  const groups = choices("security-group");
  const form = h(
    "form",
    { onSubmit: (/** @type {Event} */ event) => event.preventDefault() },
    h(TextField, { label: "VM name", placeholder: plan?.name, ...bound("name") }),
    h(SelectField, {
      label: "Tenant",
      // The API takes a request for the default tenant as one that keeps the import's.
      options: [
        ...(isOfTenant(record) ? [] : [{ value: "default", label: "default" }]),
        ...tenants,
      ],
      ...bound("tenant"),
    }),
    [...seen].map(([there, here]) =>
      h(SelectField, {
        key: there,
        label: `Network for ${there}`,
        value: networks[there] ?? here,
        options: networkChoices(here ? undefined : "choose one", usable.data?.items ?? []),
        onChange: (value) => setNetworks({ ...networks, [there]: value }),
      }),
    ),
    isBare &&
      h(TextField, {
        label: "Additional disks",
        hint: "Comma-separated names or keys at the source.",
        ...bound("disks"),
      }),
    isBare &&
      h(SelectField, {
        label: "NIC network",
        options: networkChoices(record ? unchanged : "no NIC", usable.data?.items ?? []),
        ...bound("nic"),
      }),
    isBare &&
      !!values.nic &&
      h(TextField, { label: "MAC address", hint: "The source VM's MAC address.", ...bound("mac") }),
    // The store has only the groups of the tenant that is chosen above all pages.
    (!!values.groups || (groups.length > 0 && tenant === (chosenTenant.value || "default"))) &&
      h(ChipsField, {
        label: "Security groups",
        hint: record ? "If empty, as in the last copy." : "If empty, bridged NICs are unfiltered.",
        value: values.groups ? values.groups.split(",") : [],
        options: groups,
        onChange: (next) => bound("groups").onChange(next.join(",")),
      }),
    h(TextField, {
      label: "Storage pool",
      placeholder: plan?.spec?.disks[0]?.pool,
      ...bound("pool"),
    }),
    h(SelectField, {
      label: "Flavor",
      hint: "Sets vCPUs and memory.",
      options: choices("flavor", unchanged),
      ...bound("flavor"),
    }),
    h(TextField, {
      label: "Addresses",
      hint: "Static IP addresses configured in the guest.",
      ...bound("addresses"),
    }),
    h(
      "details",
      { class: "section" },
      h("summary", null, "Firmware and hardware"),
      HARDWARE.map(({ name, label, values: all }) => {
        const options = all.map((value) => ({ value, label: value }));
        options.unshift({ value: "", label: unchanged });
        return h(SelectField, { key: name, label, options, ...bound(name) });
      }),
    ),
  );
  return h(
    Dialog,
    {
      title: `Copy ${vm.old_name} from ${source.name}`,
      onClose: close,
      wide: true,
      actions: [
        h("span", { class: "keys-hint quiet" }, "The source VM keeps running."),
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", not: whyNot(answer), onClick: run }, "Copy"),
      ],
    },
    h(ProblemBand, { problem }),
    h(ProblemBand, { problem: usable.problem, retry: usable.reload }),
    h(
      "div",
      { class: "create import-form" },
      form,
      h(Plan, { answer, source: source.name, retry: () => setRound(round + 1) }),
    ),
  );
}

/** @param {ImportView | undefined} record */
function isOfTenant(record) {
  return !!record?.tenant_name && record.tenant_name !== "default";
}

/**
 * @param {ImportSourceView} source
 * @param {OldVm} vm
 * @param {Values} values
 * @param {Values} networks
 */
function orderOf(source, vm, values, networks) {
  /** @param {string} name */
  const given = (name) => values[name]?.trim() || undefined;
  return /** @type {NewImportInput} */ ({
    source: source.id,
    vm: vm.key,
    name: given("name"),
    pool: given("pool"),
    networks: Object.fromEntries(Object.entries(networks).filter(([, here]) => here)),
    disks: given("disks")
      ?.split(",")
      .map((disk) => disk.trim())
      .filter(Boolean),
    choices: {
      nics: values.nic ? [{ network: values.nic, mac: given("mac") }] : undefined,
      groups: given("groups")?.split(","),
      flavor: given("flavor"),
      addresses: given("addresses")
        ?.split(/[\s,]+/)
        .filter(Boolean),
      firmware: given("firmware"),
      disk_bus: given("disk_bus"),
      nic_model: given("nic_model"),
      windows: values.windows ? values.windows === "yes" : undefined,
    },
  });
}
