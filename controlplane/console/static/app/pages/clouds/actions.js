/** Connects, changes and removes clouds, and adopts their instances. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { quoted } from "../../core/format.js";
import { NOT_INCLUDED } from "../../core/money.js";
import { go } from "../../core/router.js";
import { me } from "../../core/session.js";
import { choices, openForm } from "../../parts/form.js";
import { ask } from "../../parts/overlay.js";

/** @import { CloudPatchInput, CloudPlan, CloudResourceView, CloudView } from "../../api" */
/** @typedef {import("../../parts/form.js").Values} Values */

export const MAP_KINDS = /** @type {const} */ (["image", "flavor", "network"]);

/** @type {import("../../parts/form.js").FormField} */
const KEY = {
  name: "key",
  label: "Credentials",
  type: "lines",
  hint: "The content of the provider's credentials file. It is stored encrypted.",
  required: true,
};

/** @param {unknown} value */
function text(value) {
  return `${value ?? ""}`.trim();
}

/** @param {CloudView} cloud @param {CloudPatchInput} patch @param {string} [key] */
function change(cloud, patch, key) {
  return send("PATCH", `/clouds/${cloud.id}`, patch, { key });
}

/** Return a question if a dry run finds missing permissions. @param {Promise<unknown>} dryRun */
async function permissionQuestion(dryRun) {
  const { missing } = /** @type {CloudPlan} */ (await dryRun);
  if (!missing.length) return null;
  const lacking = h("p", null, `The credentials lack these permissions: ${missing.join(", ")}.`);
  return { title: "Use these credentials?", text: lacking, verb: "Use them" };
}

export function connect() {
  /** @param {Values} values */
  const body = ({ name, url, key, region, endpoint }) => {
    return {
      name: text(name),
      url: text(url),
      key,
      region: text(region),
      endpoint: text(endpoint),
    };
  };
  openForm({
    title: "Connect cloud",
    verb: "Connect",
    text: "Replicas call only the hosts that are in [clouds] hosts of their configuration.",
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"] },
      { name: "url", label: "URL", hint: "aws://REGION or openstack://HOST/v3", required: true },
      { name: "region", label: "Region", when: ({ url }) => text(url).startsWith("openstack") },
      KEY,
      { name: "endpoint", label: "Endpoint", hint: "Optional; replaces the provider's own URL." },
    ],
    confirm: (values) =>
      permissionQuestion(send("POST", "/clouds", body(values), { query: { dry_run: true } })),
    send: async (values, key) => {
      await send("POST", "/clouds", body(values), { key });
      return text(values.name);
    },
    after: (name) => go(`/clouds?cloud=${segment(name)}`),
  });
}

/** @param {CloudView} cloud */
export function replaceKey(cloud) {
  const options = { query: { dry_run: true } };
  openForm({
    title: `Replace the credentials of ${cloud.name}`,
    verb: "Replace",
    text: `They must belong to the same account, ${cloud.account}.`,
    fields: [KEY],
    confirm: ({ key }) =>
      permissionQuestion(send("PATCH", `/clouds/${cloud.id}`, { key }, options)),
    send: (values, key) => change(cloud, { key: values.key }, key),
  });
}

/** @param {CloudView} cloud */
export function setLimit(cloud) {
  openForm({
    title: `Set a monthly limit at ${cloud.name}`,
    verb: "Save",
    text: `A limit refuses new VMs; it never stops one. ${NOT_INCLUDED}`,
    values: { tenant: me.value?.tenant_name },
    fields: [
      { name: "tenant", label: "Tenant", type: "choice", options: () => choices("tenant") },
      {
        name: "amount",
        label: cloud.currency ? `Limit in ${cloud.currency}` : "Limit",
        hint: "With 0, the tenant cannot create VMs there.",
        pointer: "/limits",
        required: true,
      },
    ],
    command: ({ tenant, amount }) =>
      `novacron cloud set ${cloud.name} --limit ${quoted(`${tenant}=${text(amount)}`)}`,
    send: ({ tenant, amount }, key) => change(cloud, { limits: { [tenant]: text(amount) } }, key),
  });
}

/** @param {CloudView} cloud @param {{kind: string, name: string, target: string}} [map] */
export function setMap(cloud, map) {
  openForm({
    title: `Map a name at ${cloud.name}`,
    verb: "Save",
    values: map ?? { kind: "image" },
    fields: [
      {
        name: "kind",
        label: "Kind",
        type: "choice",
        options: MAP_KINDS.map((kind) => ({ value: kind, label: kind })),
      },
      { name: "name", label: "Name here", required: true },
      {
        name: "target",
        label: "At the provider",
        hint: "An image ID, an instance type, or NETWORK[/SECURITY-GROUP…][/public]. Empty removes the map.",
        pointer: MAP_KINDS.map((kind) => `/${kind}s`),
      },
    ],
    command: ({ kind, name, target }) =>
      `novacron cloud set ${cloud.name} --map ${quoted(`${kind}:${text(name)}=${text(target)}`)}`,
    send: ({ kind, name, target }, key) =>
      change(cloud, { [`${kind}s`]: { [text(name)]: text(target) || null } }, key),
  });
}

/** @param {CloudView} cloud @param {boolean} isReadOnly */
export function setReadOnly(cloud, isReadOnly) {
  ask({
    title: isReadOnly ? `Make ${cloud.name} read-only?` : `Allow changes at ${cloud.name}?`,
    text: isReadOnly
      ? "Its VMs stay listed, but cannot be created, started, stopped or deleted."
      : "After a restore, do this only if the original cluster no longer runs.",
    isFinal: false,
    verb: isReadOnly ? "Make read-only" : "Allow changes",
    run: () => change(cloud, { read_only: isReadOnly }),
  });
}

/** @param {CloudView} cloud @param {CloudView["unconfirmed"][number]} creation */
export function clearUnconfirmed(cloud, { vm, vm_name: name, tag }) {
  ask({
    title: `Clear the unconfirmed creation of ${name}?`,
    text: `First search the provider's account for the tag novacron=${tag}, and delete the instances that are no VM's.`,
    verb: "Clear",
    run: () => change(cloud, { clear_unconfirmed: [vm] }),
  });
}

/** @param {CloudView} cloud */
export function remove(cloud) {
  ask({
    title: `Remove ${cloud.name}?`,
    text: "Its credentials, maps and limits are deleted. Nothing is changed at the provider.",
    verb: "Remove",
    run: () => send("DELETE", `/clouds/${cloud.id}`).then(() => go("/clouds")),
  });
}

/** @param {CloudView} cloud @param {CloudResourceView} instance @param {() => void} after */
export function adopt(cloud, { id, name }, after) {
  openForm({
    title: `Adopt ${name || id}`,
    verb: "Adopt",
    text: "It becomes a VM that is protected from deletion. Only a tag changes at the provider.",
    values: { tenant: me.value?.tenant_name },
    fields: [{ name: "tenant", label: "Tenant", type: "choice", options: () => choices("tenant") }],
    command: ({ tenant }) => `novacron cloud adopt ${cloud.name} ${quoted(id)} --tenant ${tenant}`,
    send: ({ tenant }, key) =>
      send("POST", `/clouds/${cloud.id}/actions/adopt`, { instance: id }, { key, tenant }),
    after,
  });
}
