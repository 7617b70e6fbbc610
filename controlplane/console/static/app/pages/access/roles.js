/** The fields of a form that gives a role, and the words for a role. */

import { me, seesCell } from "../../core/session.js";
import { table } from "../../core/store.js";

/** @typedef {import("../../parts/form.js").FormField} FormField */

const ROLES = [
  { value: "viewer", label: "viewer: read-only" },
  { value: "operator", label: "operator: creates and edits resources" },
  { value: "tenant-admin", label: "tenant-admin: also assigns roles in a tenant" },
  { value: "cluster-admin", label: "cluster-admin: full access to the cluster" },
];
const WHOLE_CLUSTER = "the whole cluster";

/** @type {FormField[]} */
export const ROLE_FIELDS = [
  { name: "role", label: "Role", type: "choice", options: ROLES },
  { name: "tenant", label: "Scope", type: "choice", options: places },
];

/** Return the values with which these fields begin. */
export function usualRole() {
  return { role: "operator", tenant: ownTenant() };
}

/** Return where a role holds. @param {{tenant_name: string | null}} role */
export function placeOf(role) {
  return role.tenant_name ?? WHOLE_CLUSTER;
}

/** Return the tenants in which the caller can give something. */
export function tenantOptions() {
  const all = seesCell.value
    ? [
        "default",
        ...table("tenant")
          .all()
          .map(({ name }) => name),
      ]
    : [];
  const names = new Set([ownTenant(), ...all]);
  return Array.from(names, (name) => ({ value: name, label: `tenant ${name}` }));
}

function places() {
  return [...tenantOptions(), ...(seesCell.value ? [{ value: "", label: WHOLE_CLUSTER }] : [])];
}

function ownTenant() {
  return me.value?.tenant_name ?? "default";
}
