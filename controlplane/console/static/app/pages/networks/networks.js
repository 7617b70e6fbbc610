/** Networks: their columns and form. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { counted, quoted } from "../../core/format.js";
import { forbidden, may, seesCell } from "../../core/session.js";
import { TENANT } from "../../parts/events.js";
import { choices, numberOf, openForm } from "../../parts/form.js";
import { CREATED, NAME } from "../library/kind.js";
import { pageOf, vmCount, WIDE_PX } from "./details.js";

/** @import { NetworkView, NewNetworkInput } from "../../api" */
/** @import { FormField, Values } from "../../parts/form.js" */

const WRITES_ALL = "networks:write";
const WRITES_OVERLAYS = "tenant-networks:write";
const OVERLAY = { value: "overlay", label: "Overlay: private to the tenant" };
const WAYS = [
  { value: "bridge", label: "Bridge: an existing bridge on the nodes" },
  { value: "nat", label: "NAT: behind each node's address" },
  OVERLAY,
  { value: "outside", label: "Outside: addresses for routers and floating IPs" },
];
/** @type {FormField} */
const ROUTER = {
  name: "router",
  label: "Router",
  type: "choice",
  hint: "connects the VMs to its other networks and to the outside",
  options: () => choices("router", "none"),
};

/** @type {import("../library/kind.js").Kind<NetworkView>} */
export const NETWORK = {
  id: "network",
  title: "Networks",
  noun: "network",
  about:
    "VMs connect to a bridge or VLAN, a NAT network, or a tenant's private overlay network that spans the nodes.",
  columns: [
    { ...NAME, cell: (row) => h("a", { href: pageOf("network", row) }, row.name) },
    TENANT,
    { id: "sort", title: "Type", width: "minmax(130px, 2fr)", cell: reach },
    {
      id: "subnet",
      title: "Subnet",
      width: "minmax(130px, 1.3fr)",
      order: (row) => row.subnet ?? "",
      cell: (row) =>
        row.subnet ??
        h(
          "span",
          {
            class: "quiet",
            title: "addresses are assigned externally, for example by a DHCP server",
          },
          "unmanaged",
        ),
    },
    {
      id: "nodes",
      title: "Nodes",
      width: "80px",
      from: WIDE_PX,
      order: (row) => row.nodes.length,
      cell: (row) =>
        seesCell.value
          ? h("span", { title: row.nodes.join(", ") }, counted(row.nodes.length, "node"))
          : "–",
    },
    {
      id: "vms",
      title: "VMs",
      width: "56px",
      from: WIDE_PX,
      right: true,
      order: (row) => row.vms,
      cell: (row) => vmCount("network", row),
    },
    CREATED,
  ],
  not: notWritable,
  more(row) {
    const not = notWritable(row);
    if (row.uplink) return [{ label: "Set closed subnets…", not, run: () => setClosed(row) }];
    const router = { label: "Set router…", not, run: () => setRouter(row) };
    const dns = { label: "Set DNS servers…", not, run: () => setDns(row) };
    const tags = { label: "Drop VLAN tags…", not, run: () => dropTags(row) };
    return [
      ...(row.overlay ? [router] : []),
      ...(row.subnet ? [dns] : []),
      ...(row.passes_all_tags ? [tags] : []),
    ];
  },
  lost: (row) =>
    `A network can be deleted only if no ${row.uplink ? "router or floating IP uses" : "VM is connected to"} it.${row.overlay ? "" : " The bridges on the nodes are not removed."}`,
  make() {
    const ways = may(WRITES_ALL) ? WAYS : [OVERLAY];
    openForm({
      title: "Add network",
      verb: "Add",
      values: { way: ways[0]?.value, guarded: true },
      fields: [
        { name: "name", label: "Name", required: true, codes: ["name_taken"] },
        {
          name: "way",
          label: "Type",
          type: "choice",
          pointer: ["/nat", "/overlay"],
          // No node has OVN, or the tenant has all the overlay networks that it may.
          codes: ["state_conflict", "quota_exceeded"],
          options: ways,
        },
        ...FIELDS,
      ],
      command: (values) => commandOf(orderOf(values)),
      send: (values, key) => send("POST", "/networks", orderOf(values), { key }),
    });
  },
};

/** @param {NetworkView} [network] */
function notWritable(network) {
  return forbidden(may(WRITES_ALL) || network?.overlay === false ? WRITES_ALL : WRITES_OVERLAYS);
}

/** @param {NetworkView} network */
function setRouter({ id, name, router }) {
  openForm({
    title: `Router of ${name}`,
    verb: "Save",
    values: { router },
    fields: [ROUTER],
    send: (values, key) =>
      send("PATCH", `/networks/${segment(id)}`, { router: values.router || null }, { key }),
  });
}

/** @type {FormField} */
const CLOSED = {
  name: "closed",
  label: "Closed subnets",
  hint: "optional, separated by spaces: VMs behind its routers cannot connect to these",
};

/** @param {string | undefined} text */
const listOf = (text) => (text ?? "").split(/[\s,]+/).filter(Boolean);

/** @param {NetworkView} network */
function setClosed({ id, name, closed }) {
  openForm({
    title: `Closed subnets of ${name}`,
    verb: "Save",
    values: { closed: closed?.join(" ") ?? "" },
    fields: [CLOSED],
    send: (values, key) =>
      send("PATCH", `/networks/${segment(id)}`, { closed: listOf(values.closed) }, { key }),
  });
}

/** @param {NetworkView} network */
function setDns({ id, name, dns }) {
  const hint = "separated by spaces; existing guests get them only by DHCP in an overlay network";
  openForm({
    title: `DNS servers of ${name}`,
    verb: "Save",
    values: { dns: dns.join(" ") },
    fields: [{ name: "dns", label: "DNS servers", hint }],
    send: (values, key) =>
      send("PATCH", `/networks/${segment(id)}`, { dns: listOf(values.dns) }, { key }),
  });
}

/** @param {NetworkView} network */
function dropTags({ id, name }) {
  const label = "Drop the VLAN tags of its NICs";
  const rest = `novacron network set ${quoted(name)} --drop-tags`;
  const hint = `cannot be undone; existing NICs of the tenant default keep passing tags. This changes at most 50 VMs: for each further 50, run ${rest}`;
  openForm({
    title: `VLAN tags of ${name}`,
    verb: "Save",
    values: { drop_tags: true },
    fields: [{ name: "drop_tags", label, type: "check", hint }],
    send: (values, key) =>
      send("PATCH", `/networks/${segment(id)}`, { drop_tags: !!values.drop_tags }, { key }),
  });
}

/** @param {NetworkView} network */
export function reach(network) {
  const { overlay, mtu, nat, bridge, vlan, trunk, reaches, uplink, router } = network;
  if (overlay) return `overlay, ${router ? `router ${router}, ` : ""}MTU ${mtu}`;
  if (nat) return "NAT on each node";
  const reached = reaches?.length ? ` (reaches ${reaches.join(", ")})` : "";
  if (trunk) return `bridge ${bridge}, trunk ${trunk}${reached}`;
  const onBridge = bridge ? `bridge ${bridge}` : "bridge configured on each node";
  const where = uplink ? `outside, uplink ${uplink}` : onBridge;
  const tags = network.passes_all_tags ? ", passes all VLAN tags" : "";
  return vlan ? `${where}, VLAN ${vlan}${tags}` : `${where}${tags}`;
}

/** @param {Values} values */
const isBridge = ({ way }) => way === "bridge";
/** @param {Values} values */
const isOverlay = ({ way }) => way === "overlay";
/** @param {Values} values */
const isOutside = ({ way }) => way === "outside";
/** @param {Values} values */
const hasRange = (values) => isOutside(values) || (!!values.subnet && !isOverlay(values));
/** @param {Values} values */
const isOnLan = (values) => isBridge(values) || isOutside(values);

/** @type {FormField[]} */
const FIELDS = [
  {
    name: "bridge",
    label: "Bridge",
    hint: "default: the bridge in each node's configuration",
    when: isBridge,
  },
  {
    name: "uplink",
    label: "Uplink",
    hint: "its name in agent_uplinks of the inventory, e.g. wan",
    required: true,
    when: isOutside,
  },
  { name: "vlan", label: "VLAN", type: "number", hint: "optional", when: isOnLan },
  {
    name: "trunk",
    label: "Trunk",
    hint: "optional: tagged VLANs for a firewall VM, e.g. 20,30-39. Only the tenant default can use it until it is shared.",
    when: isBridge,
  },
  { name: "subnet", label: "Subnet", hint: "e.g. 192.0.2.0/24", when: isOutside },
  {
    name: "subnet",
    label: "Subnet",
    hint: "NovaCron assigns addresses from it, e.g. 10.0.4.0/24. Leave empty to use your own DHCP server.",
    when: (values) => !isOverlay(values) && !isOutside(values),
  },
  {
    name: "subnet",
    label: "Subnet",
    hint: "e.g. 10.0.4.0/24; default: a free subnet.",
    when: isOverlay,
  },
  { ...ROUTER, when: isOverlay },
  { name: "gateway", label: "Gateway", when: (values) => isOnLan(values) && hasRange(values) },
  { name: "first", label: "First address to assign", when: hasRange },
  { name: "last", label: "Last address to assign", when: hasRange },
  { ...CLOSED, when: isOutside },
  {
    name: "dns",
    label: "DNS servers",
    hint: "optional, separated by spaces",
    when: (values) => isOverlay(values) || (hasRange(values) && !isOutside(values)),
  },
  {
    name: "mtu",
    label: "MTU",
    type: "number",
    hint: "default: automatic",
    when: isOverlay,
  },
  {
    name: "guarded",
    label: "Prevent address spoofing",
    type: "check",
    when: (values) => !isOutside(values),
  },
];

/**
 * Return the request, without what was typed into fields that are hidden now.
 * @param {Values} values
 * @returns {NewNetworkInput}
 */
function orderOf(values) {
  /** @param {string} name */
  const shown = (name) =>
    (FIELDS.some((each) => each.name === name && each.when?.(values)) && values[name]) || undefined;
  return {
    name: values.name ?? "",
    nat: values.way === "nat",
    overlay: isOverlay(values),
    bridge: shown("bridge"),
    vlan: numberOf(shown("vlan")),
    trunk: shown("trunk")?.replaceAll(" ", ""),
    subnet: shown("subnet"),
    gateway: shown("gateway"),
    first: shown("first"),
    last: shown("last"),
    dns: listOf(shown("dns")),
    closed: shown("closed") ? listOf(shown("closed")) : undefined,
    mtu: numberOf(shown("mtu")),
    uplink: shown("uplink"),
    router: shown("router"),
    guarded: !!values.guarded || isOutside(values),
  };
}

/** The command's options have the names of the request's fields. @param {NewNetworkInput} order */
function commandOf({ name, guarded, ...others }) {
  const options = Object.entries({ ...others, unguarded: !guarded }).flatMap(([option, value]) => {
    if (typeof value === "boolean") return value ? [`--${option}`] : [];
    return [value ?? []].flat().flatMap((each) => [`--${option}`, quoted(`${each}`)]);
  });
  return ["novacron network create", quoted(name || "NAME"), ...options].join(" ");
}
