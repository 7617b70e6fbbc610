/**
 * Finds and offers networks by name.
 *
 * Two tenants can have overlay networks of one name, and a tenant's own hides that of the cluster.
 */

import { table } from "../core/store.js";

/** @import { NetworkView } from "../api" */

/**
 * Return the network that a name means to a tenant; one of the nodes' configuration has no row.
 * @param {string} name
 * @param {string} tenant its id
 * @param {boolean} isOverlay
 */
export function findNetwork(name, tenant, isOverlay) {
  const owner = isOverlay ? tenant : "";
  return table("network")
    .all()
    .find((each) => each.name === name && each.tenant === owner);
}

/**
 * Return the networks that a NIC can have, each name once.
 * @param {string} [none] the first choice, for nothing
 * @param {NetworkView[]} [networks] those that one tenant sees; by default the chosen one
 * @returns {import("./fields.js").Option[]}
 */
export function networkChoices(none, networks = table("network").all()) {
  const own = new Set(networks.filter((each) => each.overlay).map((each) => each.name));
  const names = networks.filter((network) => !network.uplink).map((network) => network.name);
  const options = [...new Set(names)].sort().map((name) => ({
    value: name,
    label: own.has(name) ? `${name} (overlay)` : name,
  }));
  return none === undefined ? options : [{ value: "", label: none }, ...options];
}
