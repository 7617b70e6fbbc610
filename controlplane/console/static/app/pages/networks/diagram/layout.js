/**
 * Arranges networks and what leads to them in layers. The server says what is open or failing.
 *
 * A section begins with an outside network, or with what else connects its networks. It has a lane
 * for each router: the entries (outside addresses), the router, and its networks.
 */

import { tenant } from "../../../core/api.js";
import { counted } from "../../../core/format.js";
import { libraryPath, tenantOf } from "../../../parts/events.js";
import { isClosed } from "../../../parts/firewall.js";
import { listenerOf, SERVING } from "../load_balancers.js";

/** @import { FloatingIpView, LoadBalancerView, NetworkView, RouterView } from "../../../api" */
/**
 * @typedef {object} Objects
 * @property {NetworkView[]} networks
 * @property {RouterView[]} routers
 * @property {FloatingIpView[]} floatingIps
 * @property {LoadBalancerView[]} balancers
 */
/** @typedef {{look: "bad" | "warn", text: string}} Mark */
/**
 * @typedef {object} Box
 * @property {string} id of a network: its key in `VmRow.network_keys`
 * @property {string} kind
 * @property {string} name
 * @property {string} [href]
 * @property {(string | false | null | undefined)[]} [notes]
 * @property {Mark[]} [marks]
 * @property {NetworkView} [network]
 */
/** @typedef {{entries: Box[], router?: Box, networks: Box[]}} Lane */
/** @typedef {{source: Box, lanes: Lane[]}} Section */

export const byName = new Intl.Collator("en", { numeric: true }).compare;
const NAMES_MAX = 3;
const PRIVATE = { id: "private", kind: "Overlay", name: "Private", notes: ["no way outside"] };
const NAT = { id: "nat", kind: "NAT", name: "Each node", notes: ["only outbound"] };
const OF_NODES = { id: "nodes", kind: "Bridge", name: "Set on each node" };

/** @param {NetworkView} network */
export const keyOf = (network) => (network.overlay ? network.id : network.name);
/** @param {string} name */
export const outsideId = (name) => `outside/${name}`;

/**
 * Return a tenant's object. Views refer to each other by name, which other tenants can have, too.
 * @template {{name: string, tenant: string}} Row
 * @param {Row[]} rows
 * @param {string | null | undefined} name
 * @param {string} owner
 */
export function owned(rows, name, owner) {
  return rows.find((row) => row.name === name && row.tenant === owner);
}

/**
 * @param {Objects} objects
 * @param {string[]} used the keys of the networks that VMs have; those of nodes have no record
 * @returns {Section[]}
 */
export function arrange({ networks, routers, floatingIps, balancers }, used) {
  /** @type {Map<string, Section>} */
  const sections = new Map();
  /** @param {Box} source @param {RouterView} [router] */
  const laneOf = (source, router) => {
    const { lanes } = sections.get(source.id) ?? { lanes: /** @type {Lane[]} */ ([]) };
    sections.set(source.id, { source, lanes });
    const known = lanes.find((lane) => lane.router?.id === router?.id);
    const lane = known ?? { entries: [], router: router && routerBox(router), networks: [] };
    if (!known) lanes.push(lane);
    return lane;
  };
  /** @param {string} name */
  const outside = (name) => outsideBox(name, owned(networks, name, ""));
  /** @param {RouterView} router */
  const routed = (router) => laneOf(router.outside ? outside(router.outside) : PRIVATE, router);
  for (const { name } of networks.filter(({ uplink }) => uplink)) {
    sections.set(outsideId(name), { source: outside(name), lanes: [] });
  }
  for (const router of routers) routed(router).entries.push(...snatBoxes(router));
  for (const balancer of balancers) {
    const router = owned(routers, balancer.router, balancer.tenant);
    if (router) routed(router).entries.push(balancerBox(balancer, router));
  }
  for (const ip of floatingIps.filter(({ load_balancers }) => !load_balancers.length)) {
    const router = routerOfFloatingIp(ip, routers);
    laneOf(outside(ip.network), router).entries.push(floatingBox(ip));
  }
  const inner = networks.filter(({ uplink }) => !uplink);
  for (const network of inner.toSorted((a, b) => Number(b.overlay) - Number(a.overlay))) {
    const router = owned(routers, network.router, network.tenant);
    (router ? routed(router) : laneOf(sourceOf(network))).networks.push(networkBox(network));
  }
  const keys = new Set(inner.map(keyOf));
  for (const key of used.filter((name) => !keys.has(name)).sort(byName)) {
    laneOf(OF_NODES).networks.push({ id: key, kind: "Network", name: key });
  }
  return [...sections.values()];
}

/** A cell of release 0.7 does not name it. @param {FloatingIpView} ip @param {RouterView[]} routers */
export function routerOfFloatingIp({ vm, router, network, tenant: owner }, routers) {
  if (!vm || router) return owned(routers, router, owner);
  const possible = routers.filter((row) => row.tenant === owner && row.outside === network);
  return possible.length === 1 ? possible[0] : undefined;
}

/** Return what connects a network that has no router in the diagram. @param {NetworkView} network */
export function sourceOf({ overlay, router, nat, bridge }) {
  if (router) return { id: "unknown", kind: "Router", name: "Unknown" };
  if (overlay) return PRIVATE;
  if (nat) return NAT;
  return bridge ? { id: `bridge/${bridge}`, kind: "Bridge", name: bridge } : OF_NODES;
}

/** Name an object's tenant, if all are shown. @param {{tenant: string}} row */
export const ownerNote = (row) => tenant.value === "*" && row.tenant && `tenant ${tenantOf(row)}`;

/** @param {string} kind @param {{id: string, name: string}} row */
const linked = (kind, { id, name }) => ({ id, name, href: libraryPath(kind, id, name) });

/** @param {string} name @param {NetworkView} [network] a tenant may no longer see it */
function outsideBox(name, network) {
  const notes = [network?.subnet, network && `uplink ${network.uplink}`];
  const link = network && linked("network", network);
  return { ...link, id: outsideId(name), kind: "Outside network", name, notes };
}

/** @param {NetworkView} network @returns {Box} */
function networkBox(network) {
  const vlans = network.trunk ? `trunk ${network.trunk}` : !!network.vlan && `VLAN ${network.vlan}`;
  const notes = [network.subnet, vlans, ownerNote(network)];
  return { ...linked("network", network), id: keyOf(network), kind: "Network", notes, network };
}

/** @param {RouterView} router @returns {Box} */
function routerBox(router) {
  const { gateways, has_gateway, problem } = router;
  const isCutOff = has_gateway === false;
  const notes = [isCutOff ? problem : gateways[0] && `gateway ${gateways[0]}`, ownerNote(router)];
  const marks = isCutOff ? [bad("No gateway")] : problem ? [warn(problem)] : [];
  return { ...linked("router", router), kind: "Router", notes, marks };
}

/** @param {RouterView} router @returns {Box[]} */
function snatBoxes({ id, address }) {
  return address ? [{ id: `${id}/snat`, kind: "Outbound (SNAT)", name: address }] : [];
}

/** @param {FloatingIpView} ip @returns {Box} */
function floatingBox(ip) {
  const notes = ip.vm ? [`to ${ip.vm_name}`] : ["not in use", ownerNote(ip)];
  const marks = isClosed(ip) ? [warn("No open port")] : [];
  return { ...linked("floating-ip", ip), kind: "Floating IP", notes, marks };
}

/** @param {LoadBalancerView} balancer @param {RouterView} router @returns {Box} */
function balancerBox(balancer, router) {
  const { backends, target_port, warnings } = balancer;
  const serving = backends.filter(({ state, blocked }) => SERVING.includes(state) && !blocked);
  const failing = backends.filter(({ state }) => state === "failing");
  const blocked = backends.filter((backend) => backend.blocked);
  /** @param {typeof backends} some */
  const names = (some) =>
    some.length > NAMES_MAX
      ? counted(some.length, "VM")
      : some.map(({ vm_name }) => vm_name).join(", ");
  const marks = [
    ...(failing.length ? [bad(`Failing: ${names(failing)}`)] : []),
    ...(blocked.length ? [bad(`Port ${target_port} closed: ${names(blocked)}`)] : []),
    ...warnings.filter((text) => text !== router.problem).map(warn),
  ];
  const notes = [listenerOf(balancer), `${serving.length} of ${backends.length} serving`];
  return { ...linked("load-balancer", balancer), kind: "Load balancer", notes, marks };
}

/** Return the faults of the VMs that entries lead to, by id. @param {Objects} objects */
export function vmMarks({ floatingIps, balancers }) {
  /** @type {Map<string | null, Mark>} */
  const marks = new Map(floatingIps.filter(isClosed).map(({ vm }) => [vm, warn("no open port")]));
  for (const { vm, state, blocked } of balancers.flatMap(({ backends }) => backends)) {
    if (blocked || state === "failing") marks.set(vm, bad(blocked ? "port closed" : "failing"));
  }
  return marks;
}

/** @param {string} text @returns {Mark} */
const bad = (text) => ({ look: "bad", text });
/** @param {string} text @returns {Mark} */
const warn = (text) => ({ look: "warn", text });
