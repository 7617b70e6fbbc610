/** Tells events as short sentences, such as "web-3 migrated n1 → n2", and lists the latest. */

import { h } from "../../vendor/ui.js";
import { segment, tenant } from "../core/api.js";
import { LINKS, NOUNS, PHRASES } from "../core/catalog.js";
import { counted, fullTime, mib, time } from "../core/format.js";
import { useRead } from "../core/read.js";
import { vmGroupPath, vmPathById, withQuery } from "../core/router.js";
import { healthTenant, may, me, seesCell } from "../core/session.js";
import { table, tableOf, tables } from "../core/store.js";
import { events } from "../core/stream.js";
import { Loading, ProblemBand } from "./page.js";

/** @typedef {import("../api").EventView} Event */
/** @typedef {Record<string, any>} Data */

/** Parts of the cluster that write events by themselves, which is not worth a word. */
const ITSELF = /^(leader|system|agent:|replica:|join:)|^r\d+$/;

/** Only a move that encrypts a disk stays in its pool. @param {Data} data */
const diskMove = ({ source, pool }) => (source === pool ? "encrypted" : `moved to pool ${pool}`);

// Phrases that compute something; the catalog has the fixed ones.
/** @type {Record<string, (data: Data) => string>} */
const VMS = {
  placed: (data) => `was placed on ${nodeName(data.node_name, data.node)}`,
  running: (data) => `is running${on(data.node)}`,
  cloned: (data) => `was cloned from ${data.original_name}`,
  backups_deleted: (data) => `had ${counted(data.backups.length, "backup")} deleted`,
  migrating: (data) => `is migrating ${way(data)}`,
  migrated: (data) => `migrated ${way(data)}`,
  move_disk_requested: (data) => `will have its disk ${data.disk} ${diskMove(data)}`,
  disk_moved: (data) => `had its disk ${data.disk} ${diskMove(data)}`,
  leftover: (data) => `left files${on(data.node)}, which the node will delete`,
  lost_with_node: (data) => `went down with ${nodeName(data.node_name, data.node)}, which is off`,
  node_lost: (data) =>
    `is failing over from ${nodeName(data.node_name, data.node)}, which is off, to ${nodeName(data.new_node_name, data.new_node)}`,
  standby_placed: (data) => `will be replicated to ${nodeName(data.node_name, data.node)}`,
  started_from_standby: (data) =>
    `is starting from its standby copy on ${nodeName(data.new_node_name, data.new_node)}${because(data.detail)}`,
  changed: (data) => `was changed: ${[data.changed].flat().map(settingName).join(", ")}`,
  image_changed: (data) => `got the container image ${data.detail}`,
  resized: (data) => `was resized to ${size(data)}`,
  resize_postponed: (data) =>
    `was not resized: ${data.reason === "no_room" ? "its node lacks capacity for" : "it failed to start with"} ${size(data)}`,
  nic_added: (data) => `had a NIC added on ${data.network} (${data.mac})`,
  nic_changed: (data) => `had the settings of its NIC on ${data.network} changed`,
  nic_removed: (data) => `had a NIC removed from ${data.network} (${data.mac})`,
  adopted: (data) => `was adopted${on(data.node)}`,
  released: (data) =>
    data.new_node ? `was reassigned to ${nodeName("", data.new_node)}` : "was released",
  not_found: (data) => `was not found${on(data.node)} after the restore`,
  files_kept: (data) =>
    `keeps files${on(data.node)} that are still in use: ${[data.files].flat().join(", ")}`,
  absent: (data) => `no longer has a domain${on(data.node)}`,
  rule_warned: (data) => `got a ${data.detail}`,
  rebound: (data) =>
    `was assigned to ${nodeName(data.new_node_name, data.new_node)}${because(data.why)}`,
};

/** @type {Record<string, (data: Data) => string>} */
const NODES = {
  off: (data) =>
    data.proof === "device" || data.proof === "watchdog"
      ? `was fenced by its ${data.proof === "device" ? "power devices" : "watchdog"}`
      : "was confirmed off",
  pool_recovered: (data) => `can use pool ${data.pool} again`,
  tainted: (data) =>
    data.effect === "avoid"
      ? `is avoided by VMs that do not tolerate ${data.taint}`
      : `accepts only new VMs that tolerate ${data.taint}`,
  untainted: (data) => `no longer has the taint ${data.taint}`,
  hardware_failing: (data) => `has the failing part ${data.part}: ${data.reason}`,
  hardware_worn: (data) => `has the worn part ${data.part}: ${data.reason}`,
  hardware_repaired: (data) => `had its part ${data.part} replaced or repaired`,
  fault_accepted: (data) => `had the fault of its part ${data.part} accepted`,
  duplicate: (data) => `has its certificate used by another machine, at ${data.address}`,
  power_changed: (data) =>
    data.devices ? "has new power devices" : "had its power devices removed",
  power_says_off: (data) => `is online, but its power device at ${data.address} reports it as off`,
  power_unreachable: (data) => `cannot be fenced by ${data.replica}${because(data.why)}`,
  unrecorded_vms: (data) => `has VMs unknown to the cluster: ${[data.vms].flat().join(", ")}`,
  ovn_changed: (data) =>
    data.behind
      ? "is not applying overlay network changes"
      : "has caught up with overlay network changes",
};

/** By the state of the leader's databases. @type {Record<string, (replica: string) => string>} */
const OVN_STATES = {
  "": () => "no longer has overlay networks",
  serving: (replica) => `serves its overlay networks from ${replica}`,
  starting: (replica) => `is starting the OVN databases on ${replica}`,
  not_installed: (replica) => `cannot change overlay networks: ${replica} has no OVN`,
  failed: (replica) =>
    `cannot change overlay networks: the OVN databases on ${replica} failed to start`,
  too_new: (replica) => `cannot change overlay networks: OVN on ${replica} is newer than a node's`,
  recovering: () => "cannot change overlay networks until its restore has finished",
};

/** @type {Record<string, Record<string, (data: Data) => string>>} */
const BY_KIND = { vm: VMS, node: NODES };

/** @type {Record<string, (data: Data) => string>} */
const OTHERS = {
  "cluster.leader_stepped_down": (data) => `is electing a new leader: ${data.replica} stepped down`,
  "cluster.certificate_issued": (data) => `got a certificate for ${data.host}`,
  "cluster.certificate_failed": (data) => `could not get a certificate: ${data.reason}`,
  "cluster.hub_joined": (data) => `joined the federation of the hub ${data.hub}`,
  "cluster.hub_left": (data) => `left the federation of the hub ${data.hub}`,
  "cluster.clock_doubted": (data) => `put automation on hold: ${data.detail}`,
  "cluster.rebalance_planned": (data) => `plans ${counted(data.moves, "migration")} to rebalance`,
  "cluster.rebalanced": (data) =>
    `was rebalanced: ${data.done} migrated, ${data.dropped} skipped, ${data.failed} failed`,
  "cluster.ovn_changed": (data) =>
    OVN_STATES[data.state]?.(data.replica) ?? "cannot change overlay networks",
  "alert.fired": (data) => `fired: ${data.summary}`,
  "alert.resolved": (data) => `resolved: ${data.summary}`,
  "api_key.ending": (data) => `is in use and expires on ${fullTime(data.at)}`,
  "api_key.stopping": (data) =>
    data.at
      ? `will be suspended unless its owner logs in with SSO by ${fullTime(data.at)}`
      : "was suspended along with its identity provider",
  "import.copied": (data) =>
    `was copied${data.many_moments ? " while the source VM was running" : ""}`,
  "identity_provider.role_granted": (data) => `now grants a role to group ${data.group}`,
  "identity_provider.role_revoked": (data) => `had a role revoked from group ${data.group}`,
  "user.login_added": (data) => `can now log in with ${data.provider}`,
  "webhook.replayed": (data) =>
    `will receive ${data.since ? `its events since ${fullTime(data.since)}` : counted(data.events, "event")} again`,
  "event_sink.replayed": (data) => `will receive history since ${fullTime(data.since)} again`,
  "load_balancer.backend_failing": (data) =>
    `has failing backends: ${[data.vms].flat().join(", ")}`,
  "load_balancer.backend_healthy": (data) =>
    `has recovered backends: ${[data.vms].flat().join(", ")}`,
  "vm_group.rule_warned": (data) => `got a ${data.detail}`,
};

/** @type {Record<string, string>} */
const SETTINGS = {
  next_size: "pending size",
  protected: "deletion protection",
  vcpus: "vCPUs",
  memory_mib: "memory",
  ha: "high availability",
  hot_plug_ports: "hot-plug slots",
  max_vcpus: "maximum vCPUs",
  max_memory_mib: "maximum memory",
  cpu_limit: "CPU limit",
  cpu: "CPU model",
  sockets: "CPU sockets",
};

/** @param {string} field of a VM, such as spec.memory_mib */
function settingName(field = "") {
  const name = field.replace("spec.", "");
  return SETTINGS[name] ?? name.replaceAll("_", " ");
}

/** @param {Data} data */
function size(data) {
  return `${data.vcpus} vCPU and ${mib(data.memory_mib)}`;
}

/** @param {unknown} why */
function because(why) {
  return why ? `: ${why}` : "";
}

/** @param {string | null | undefined} id */
function on(id) {
  const name = knownName(id);
  return name && ` on ${name}`;
}

/** @param {Data} data */
function way(data) {
  const [from, to] = [knownName(data.source), knownName(data.destination)];
  return from && to ? `${from} → ${to}` : `to ${to || "another node"}`;
}

/** @param {string | undefined} name @param {string | null | undefined} id */
function nodeName(name, id) {
  return name || knownName(id) || "another node";
}

/**
 * Return a node's name; empty if it is gone, or the caller may not see nodes.
 * @param {string | null | undefined} id
 */
function knownName(id) {
  const nodes = table("node");
  // Events can be here before the nodes.
  void nodes.state.value;
  return nodes.rows.get(id ?? "")?.value.name ?? "";
}

/**
 * Return what happened to the event's object, without its name.
 * @param {Event} event
 */
export function eventText({ kind, object_kind, data }) {
  const word = kind.slice(kind.indexOf(".") + 1);
  const computed = BY_KIND[object_kind]?.[word] ?? OTHERS[kind];
  if (computed) return computed(data ?? {});
  const [phrase, cause = ""] = PHRASES[kind] ?? PHRASES[word] ?? [];
  // A replica of a newer release may have more kinds.
  return phrase ? phrase + because(data?.[cause]) : `reports “${word.replaceAll("_", " ")}”`;
}

/** The person who caused it; empty for what the cluster does by itself. @param {string} by */
export function personOf(by) {
  return ITSELF.test(by) ? "" : by;
}

/** Kinds that a caller may hear of without being allowed to open their page. */
const GUARDED = new Set(["webhook", "event-sink", "alert-route", "service-account"]);

/**
 * Return the library's list with one object: by its name, or by its id if others have that name.
 * @param {string} kind
 * @param {string} id empty if it is not known
 * @param {string} name
 */
export function libraryPath(kind, id, name) {
  const rows = tableOf(kind)?.all() ?? [];
  const isAmbiguous = id && rows.some((each) => each.name === name && each.id !== id);
  return (LINKS[kind] ?? "").replace("{unique}", segment(isAmbiguous ? id : name));
}

/** @param {string} kind @param {string} id @param {string} name */
function linkTo(kind, id, name) {
  if (kind === "vm") return vmPathById(id, name);
  if (kind === "vm-group") return vmGroupPath(name, tables[kind].rows.get(id)?.peek().tenant);
  const link = GUARDED.has(kind) && !may(`${kind}s:read`) ? "" : (LINKS[kind] ?? "");
  if (link.includes("{unique}")) return libraryPath(kind, id, name);
  return link.replace("{name}", segment(name)).replace("{id}", segment(id || name));
}

/**
 * Return the page of an object; empty if it has none, or is known to be gone.
 * @param {string} kind
 * @param {string} id
 * @param {string} name
 */
export function pathOf(kind, id, name) {
  const known = tableOf(kind);
  const isGone =
    known?.state.value === "ready" && known.source.keep === undefined && !known.rows.has(id);
  return isGone || !name ? "" : linkTo(kind, id, name);
}

/** Return the page of an object by its id, which no namesake has. @param {string} kind @param {string} id */
export function pathById(kind, id) {
  return linkTo(kind, id, id);
}

/** @type {Record<string, string>} */
const KINDS = { vm: "", node: "", cluster: "the cluster", alert: "Alert" };

/** Return what an object of a kind is called. @param {string} kind */
export function nounOf(kind) {
  return NOUNS[kind] ?? kind.replaceAll("-", " ");
}

/** One event in one line. @param {{event: Event, about?: string}} props `about` is the id of the
 * object whose page shows it, and whose name can be left out */
export function EventLine({ event, about }) {
  const kind = event.object_kind;
  const name = event.object_name || KINDS[kind] || "";
  const path = pathOf(kind, event.object, event.object_name);
  const person = personOf(event.by);
  const text = eventText(event);
  return h(
    "li",
    { class: "event" },
    h("time", { dateTime: event.at, title: fullTime(event.at) }, time(event.at)),
    h(
      "span",
      null,
      event.object === about
        ? text.charAt(0).toUpperCase() + text.slice(1)
        : [
            KINDS[kind] === undefined && `${nounOf(kind)} `,
            path ? h("a", { href: path }, name) : h("strong", null, name || event.object),
            ` ${text}`,
          ],
      person && h("span", { class: "quiet" }, ` · ${person}`),
    ),
  );
}

/**
 * The latest events, of everything or of one object, with new ones as they come.
 * @param {{object?: string, last?: number, skip?: (event: Event) => boolean}} props `object` is an
 *   id; `skip` leaves events out
 */
export function LatestEvents({ object, last = 50, skip = () => false }) {
  const isAllowed = may("events:read");
  const query = { object, last: Math.min(last * 2, 500) };
  const { data, problem, reload } = useRead(isAllowed ? "/events" : null, [], { query });
  if (!isAllowed) return h("p", { class: "quiet" }, "Your role cannot view events.");
  if (problem && !data) return h(ProblemBand, { problem, retry: reload });
  if (!data) return h(Loading, { rows: 4 });
  const news = events.value.filter((each) => !object || each.object === object);
  const all = new Map([...data.items, ...news].map((each) => [each.seq, each]));
  const shown = [...all.values()]
    .filter((each) => !skip(each))
    .sort((one, other) => other.seq - one.seq)
    .slice(0, last);
  if (!shown.length) return h("p", { class: "quiet" }, "No events yet.");
  return h(
    "ul",
    { class: "events" },
    shown.map((event) => h(EventLine, { key: event.seq, event, about: object })),
  );
}

/** Return the name of an object's tenant; empty for one of the cluster. @param {{tenant?: string}} object */
export function tenantOf({ tenant = "" }) {
  const known = table("tenant").find(tenant) ?? me.value?.tenants.find(({ id }) => id === tenant);
  return known?.name ?? tenant;
}

export function hasSeveralTenants() {
  if (!seesCell.value) return (me.value?.tenants.length ?? 0) > 1;
  return table("tenant")
    .all()
    .some(({ id }) => id !== "default");
}

/** Says which tenants a page about health covers. */
export function HealthScope() {
  if (!hasSeveralTenants()) return null;
  const own = `tenant ${tenant.value || me.value?.tenant_name} only`;
  const text = `Health of ${healthTenant.value === "*" ? "all tenants" : own}`;
  return h("p", { class: "list-counts" }, text);
}

/** Says that a list on a page about the health of all tenants has only one. @param {{what: string}} props */
export function OneTenantNote({ what }) {
  if (!isWiderThanTenant()) return null;
  const all = h("a", { href: `${location.pathname}?tenant=*` }, "Show all tenants");
  return h("p", { class: "quiet" }, `${what} of tenant ${me.value?.tenant_name} only. `, all);
}

/** Whether the pages about health cover more than the tenant whose objects are listed. */
export function isWiderThanTenant() {
  return !tenant.value && healthTenant.value === "*" && hasSeveralTenants();
}

/** Return the address of a list for what a page about health has counted. @param {string} address */
export function inHealthScope(address) {
  return withQuery(address, { tenant: isWiderThanTenant() ? "*" : "" });
}

/** @type {import("./grid.js").Column<{tenant?: string}>} */
export const TENANT = {
  id: "tenant",
  title: "Tenant",
  width: "minmax(90px, 0.8fr)",
  order: tenantOf,
  cell: tenantOf,
};
