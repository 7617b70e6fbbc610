/** Lists the pages: their paths, their modules, and the section that they belong to. */

/** @import { PageModule } from "./parts/page.js" */
/**
 * @typedef {object} Page
 * @property {RegExp} path its named groups become the page's properties
 * @property {() => Promise<PageModule>} load
 * @property {string} [section]
 */

/** @type {Page[]} */
export const PAGES = [
  { path: /^\/(overview)?$/, load: () => import("./pages/overview.js"), section: "/" },
  { path: /^\/vms$/, load: () => import("./pages/vms.js"), section: "/vms" },
  { path: /^\/vms\/(?<vm>[^/]+)$/, load: () => import("./pages/vm.js"), section: "/vms" },
  { path: /^\/automation$/, load: () => import("./pages/automation.js"), section: "/automation" },
  {
    path: /^\/automation\/vm-groups\/(?<group>[^/]+)$/,
    load: () => import("./pages/vm_group.js"),
    section: "/automation",
  },
  { path: /^\/nodes$/, load: () => import("./pages/nodes.js"), section: "/nodes" },
  { path: /^\/nodes\/(?<node>[^/]+)$/, load: () => import("./pages/node.js"), section: "/nodes" },
  { path: /^\/storage$/, load: () => import("./pages/storage.js"), section: "/storage" },
  {
    path: /^\/storage\/pools\/(?<pool>[^/]+)$/,
    load: () => import("./pages/pool.js"),
    section: "/storage",
  },
  { path: /^\/networks$/, load: () => import("./pages/networks.js"), section: "/networks" },
  {
    path: /^\/placement-rules$/,
    load: () => import("./pages/placement_rules.js"),
    section: "/placement-rules",
  },
  { path: /^\/balance$/, load: () => import("./pages/balance.js"), section: "/balance" },
  { path: /^\/forecast$/, load: () => import("./pages/forecast.js"), section: "/forecast" },
  {
    path: /^\/recommendations$/,
    load: () => import("./pages/recommendations.js"),
    section: "/recommendations",
  },
  { path: /^\/policies$/, load: () => import("./pages/policies.js"), section: "/policies" },
  { path: /^\/costs$/, load: () => import("./pages/costs.js"), section: "/costs" },
  { path: /^\/backups$/, load: () => import("./pages/backups.js"), section: "/backups" },
  { path: /^\/standbys$/, load: () => import("./pages/standbys.js"), section: "/standbys" },
  { path: /^\/imports$/, load: () => import("./pages/imports.js"), section: "/imports" },
  { path: /^\/activity$/, load: () => import("./pages/activity.js"), section: "/activity" },
  { path: /^\/webhooks$/, load: () => import("./pages/webhooks.js"), section: "/webhooks" },
  { path: /^\/library$/, load: () => import("./pages/library.js"), section: "/library" },
  { path: /^\/cluster$/, load: () => import("./pages/cluster.js"), section: "/cluster" },
  { path: /^\/cells$/, load: () => import("./pages/cells.js"), section: "/cells" },
  { path: /^\/clouds$/, load: () => import("./pages/clouds.js"), section: "/clouds" },
  { path: /^\/access$/, load: () => import("./pages/access.js"), section: "/access" },
];

/**
 * The side bar by group: address, label, icon, key after "g", required permission, manual page.
 * @type {Record<string,
 *   [string, string, import("./parts/icon.js").IconName, string, string, string][]>}
 */
const GROUPS = {
  "": [
    ["/", "Overview", "tiles", "o", "vms:read", "console"],
    ["/vms", "VMs", "screen", "v", "vms:read", "use-vms"],
    ["/automation", "Automation", "cycle", "g", "vm-groups:read", "vm-groups"],
    ["/nodes", "Nodes", "server", "n", "nodes:read", "maintenance"],
    ["/storage", "Storage", "disk", "d", "volumes:read", "storage"],
    ["/networks", "Networks", "network", "t", "networks:read", "networks"],
    ["/library", "Images and templates", "layers", "l", "images:read", "images"],
  ],
  Protect: [
    ["/backups", "Backups", "archive", "b", "vms:read", "backup"],
    ["/standbys", "Replication", "copy", "s", "standbys:read", "standbys"],
    ["/policies", "Policies", "check", "k", "vms:read", "policies"],
  ],
  Plan: [
    ["/balance", "Load balancing", "move", "r", "nodes:read", "balance"],
    ["/placement-rules", "Placement rules", "pin", "p", "placement-rules:read", "placement"],
    ["/forecast", "Forecast", "trend", "f", "nodes:read", "forecast"],
    ["/recommendations", "Recommendations", "bulb", "e", "vms:read", "right-sizes"],
    ["/costs", "Costs", "money", "m", "costs:read", "costs"],
  ],
  Manage: [
    ["/activity", "Activity", "pulse", "a", "operations:read", "audit"],
    ["/imports", "Imports", "enter", "i", "imports:read", "move-in"],
    ["/webhooks", "Notifications", "bell", "w", "webhooks:read", "webhooks"],
    ["/access", "Access", "user", "u", "me:read", "teams"],
    ["/cells", "Federation", "network", "x", "cells:read", "federation"],
    ["/clouds", "Clouds", "cloud", "y", "clouds:read", "clouds"],
    ["/cluster", "Cluster", "sliders", "c", "cluster:read", "maintenance"],
  ],
};

export const SECTIONS = Object.entries(GROUPS).flatMap(([group, sections]) =>
  sections.map(([href, label, icon, key, needs, manual]) => {
    return { group, href, label, icon, key: `g ${key}`, needs, manual };
  }),
);

/** Tabs that have another manual page than their section. @type {Record<string, string>} */
export const MANUAL_BY_TAB = {
  adopt: "adoption",
  backups: "backup",
  disks: "storage",
  events: "event-kinds",
  "floating-ip": "routers",
  joining: "install",
  "load-balancer": "routers",
  network: "networks",
  placement: "placement",
  power: "node-loss",
  providers: "sign-on",
  router: "routers",
  routes: "alerts",
  "security-group": "security-groups",
  selftest: "selftest",
  snapshots: "use-vms#snapshots",
  standby: "standbys",
  storage: "storage",
  upkeep: "upgrade",
  volume: "use-vms#disks-and-volumes",
};

/** The least role that has a permission, where a tenant's viewer lacks it. */
const ROLES = /** @type {Record<string, string>} */ ({
  "nodes:read": "viewer of the whole cluster",
  "cluster:read": "viewer of the whole cluster",
  "placement-rules:read": "viewer of the whole cluster",
  "imports:read": "viewer of the whole cluster",
  "webhooks:read": "tenant-admin, or viewer of the whole cluster",
});

/** Return the least role that has a permission of `SECTIONS`. @param {string} permission */
export function roleWith(permission) {
  return ROLES[permission] ?? "viewer";
}

/**
 * Return the page at a path, and the values in the path.
 * @param {string} path
 */
export function pageAt(path) {
  for (const page of PAGES) {
    const found = page.path.exec(path);
    if (!found) continue;
    const values = Object.entries(found.groups ?? {}).map(([name, text]) => [name, decoded(text)]);
    return { page, values: Object.fromEntries(values) };
  }
  return null;
}

/** @param {string} text */
function decoded(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}
