/** Links to VMs on pages that cover all tenants. */

import { h } from "../../vendor/ui.js";
import { vmPath } from "../core/router.js";
import { healthTenant, me } from "../core/session.js";
import { tenantOf } from "./events.js";

/** @param {{tenant: string}} vm */
function isForeign(vm) {
  return healthTenant.value === "*" && vm.tenant !== me.value?.tenant;
}

/** Return a VM's name, with its tenant if that is another. @param {{name: string, tenant: string}} vm */
export function anyVmName(vm) {
  return isForeign(vm) ? `${vm.name} (tenant ${tenantOf(vm)})` : vm.name;
}

/** @param {{vm: {id: string, name: string, tenant: string}, tab?: string}} props */
export function AnyVmLink({ vm, tab }) {
  return h("a", { href: vmPath(vm, tab) }, anyVmName(vm));
}
