/** Lists the pages: their paths, modules, links in the side bar, and what the search finds. */

import { tables } from "./core/store.js";

/** @import { PageModule } from "./parts/page.js" */
/**
 * @typedef {object} Content
 * @property {() => Promise<PageModule>} load
 * @property {RegExp} [path] by default, the section's address
 * @property {[RegExp, Content["load"]][]} [subpages] named groups become the page's properties
 * @property {string} [below] the section that links to it, and stands for it in the side bar
 * @property {string} [terms] what Proxmox VE, VMware and others call it, separated by commas
 * @property {[tab: string, label: string, needs: string, terms?: string][]} [tabs] also topics (tab "")
 */

/**
 * Describe a section: address, label, icon, key after "g", required permission, manual page.
 * @param {[string, string, import("./parts/icon.js").IconName, string, string, string, Content]} row
 */
function entry(...[href, label, icon, key, needs, manual, content]) {
  return { href, label, icon, key: `g ${key}`, needs, manual, ...content };
}

/** The map needs every row, and reading them takes longest: that begins while the code loads. */
function loadOverview() {
  const page = import("./pages/overview.js");
  tables.vm.load(true);
  tables.node.load(true);
  return page;
}

/** The sections by their group in the side bar. The search finds them by `terms` and `tabs`. */
const GROUPS = {
  "": [
    entry("/", "Overview", "tiles", "o", "vms:read", "console", {
      path: /^\/(overview)?$/,
      load: loadOverview,
      terms: "dashboard,summary,health,status,quota",
      tabs: [["", "Alerts", "cluster:read", "alarms,problems,findings"]],
    }),
    entry("/vms", "VMs", "screen", "v", "vms:read", "use-vms", {
      load: () => import("./pages/vms.js"),
      subpages: [[/^\/vms\/(?<vm>[^/]+)$/, () => import("./pages/vm.js")]],
      terms: "virtual machines,guests,instances,clone,console,vnc,ip addresses,ip address",
      tabs: [
        ["", "Snapshots of a VM", "vms:read", "snapshots,revert,rollback,roll back"],
        ["", "Size and disks of a VM", "vms:read", "resize,add disk"],
        ["", "Live migration", "vms:read", "vmotion,migrate"],
      ],
    }),
    entry("/automation", "Automation", "cycle", "g", "vm-groups:read", "vm-groups", {
      load: () => import("./pages/automation.js"),
      subpages: [
        [/^\/automation\/vm-groups\/(?<group>[^/]+)$/, () => import("./pages/vm_group.js")],
      ],
      tabs: [
        [
          "vm-group",
          "VM groups",
          "vm-groups:read",
          "autoscaling,auto scaling groups,asg,scale sets,instance groups,rolling updates,self-healing",
        ],
        [
          "schedule",
          "Schedules",
          "schedules:read",
          "cron,office hours,working hours,auto shutdown,periodic snapshots,scheduled scaling",
        ],
      ],
    }),
    entry("/nodes", "Nodes", "server", "n", "nodes:read", "maintenance", {
      load: () => import("./pages/nodes.js"),
      subpages: [[/^\/nodes\/(?<node>[^/]+)$/, () => import("./pages/node.js")]],
      terms: "hosts,servers,hypervisors,esxi",
      tabs: [
        ["", "High availability and fencing", "nodes:read", "ha,failover,ipmi,stonith,watchdog"],
        ["", "Maintenance mode", "nodes:read", "drain,cordon,evacuate"],
        [
          "updates",
          "Node updates",
          "nodes:read",
          "patch,kernel,reboot,remediation,lifecycle manager",
        ],
      ],
    }),
    entry("/storage", "Storage", "disk", "d", "volumes:read", "storage", {
      load: () => import("./pages/storage.js"),
      subpages: [[/^\/storage\/pools\/(?<pool>[^/]+)$/, () => import("./pages/pool.js")]],
      terms: "datastores,nfs",
      tabs: [
        ["volume", "Volumes", "volumes:read", "disks"],
        ["pool", "Storage pools", "pools:read", "capacity,ceph,rbd,thin provisioning"],
      ],
    }),
    entry("/networks", "Networks", "network", "t", "networks:read", "networks", {
      load: () => import("./pages/networks.js"),
      subpages: [
        [/^\/networks\/(?<network>[^/]+)$/, () => import("./pages/network.js")],
        [/^\/networks\/security-groups\/(?<group>[^/]+)$/, () => import("./pages/network.js")],
      ],
      terms:
        "sdn,vlans,trunks,bridges,vswitch,port groups,nsx,ovn,overlay,nat,ipam,dhcp,private networks,topology,diagram",
      tabs: [
        ["network", "List of networks", "networks:read", "subnets"],
        ["security-group", "Security groups", "security-groups:read", "firewalls,acls,ports"],
        ["router", "Routers", "routers:read", "snat,gateways,uplinks,internet"],
        ["floating-ip", "Floating IPs", "floating-ips:read", "public ips,elastic ips,dnat"],
        ["load-balancer", "Load balancers", "load-balancers:read", "lb,vip,port forwarding"],
      ],
    }),
    entry("/library", "Images and templates", "layers", "l", "images:read", "images", {
      load: () => import("./pages/library.js"),
      terms: "content library",
      tabs: [
        ["template", "Templates", "templates:read"],
        ["image", "Images", "images:read", "isos,qcow2,upload"],
        ["flavor", "Flavors", "flavors:read", "sizes,instance types"],
        ["ssh-key", "SSH keys", "ssh-keys:read"],
      ],
    }),
  ],
  Protect: [
    entry("/backups", "Backups", "archive", "b", "vms:read", "backup", {
      load: () => import("./pages/backups.js"),
      terms: "restore,vzdump,disaster recovery,dr",
      tabs: [
        ["", "Backup plans", "backup-plans:read", "jobs,schedules,retention"],
        ["", "Backup targets and vaults", "vaults:read", "pbs,backup server,repository"],
      ],
    }),
    entry("/deleted", "Deleted VMs", "undo", "z", "vms:read", "undelete", {
      load: () => import("./pages/deleted.js"),
      below: "/vms",
      terms: "undelete,undo,purge,recycle bin,trash",
      tabs: [["volume", "Deleted volumes", "volumes:read"]],
    }),
    entry("/standbys", "Replication", "copy", "s", "standbys:read", "standbys", {
      load: () => import("./pages/standbys.js"),
      terms: "standbys,standby copies,rpo",
      tabs: [["recovery", "Recovery plans", "recovery-plans:read", "disaster recovery,dr,srm"]],
    }),
    entry("/policies", "Policies", "check", "k", "vms:read", "policies", {
      load: () => import("./pages/policies.js"),
      terms: "compliance,violations,governance",
      tabs: [
        ["admission-rule", "Admission rules", "admission-rules:read", "exemptions"],
        ["event-rule", "Event rules", "event-rules:read", "reactions,triggers"],
      ],
    }),
    entry("/placement-rules", "Placement rules", "pin", "p", "placement-rules:read", "placement", {
      load: () => import("./pages/policies.js"),
      below: "/policies",
      terms: "host affinity,scheduler",
    }),
  ],
  Plan: [
    entry("/balance", "Rebalancing", "move", "r", "nodes:read", "balance", {
      load: () => import("./pages/balance.js"),
      terms: "drs,crs,balance,rebalance,load balancing",
    }),
    entry("/forecast", "Forecast", "trend", "f", "nodes:read", "forecast", {
      load: () => import("./pages/forecast.js"),
      terms: "capacity planning",
    }),
    entry("/recommendations", "Recommendations", "bulb", "e", "vms:read", "right-sizes", {
      load: () => import("./pages/recommendations.js"),
      terms: "right-sizing,rightsizing,idle,oversized",
    }),
    entry("/costs", "Costs", "money", "m", "costs:read", "costs", {
      load: () => import("./pages/costs.js"),
      terms: "chargeback,showback,billing,invoices,budgets",
      tabs: [
        ["", "Report", "costs:read"],
        ["prices", "Price lists", "costs:read", "prices"],
      ],
    }),
  ],
  Manage: [
    entry("/activity", "Activity", "pulse", "a", "operations:read", "audit", {
      load: () => import("./pages/activity.js"),
      tabs: [
        ["", "Operations", "operations:read", "tasks,task log,jobs"],
        ["events", "Events", "events:read", "logs"],
        ["audit", "Audit", "audit:read", "logs"],
      ],
    }),
    entry("/imports", "Imports", "enter", "i", "imports:read", "move-in", {
      load: () => import("./pages/imports.js"),
      terms: "v2v,proxmox,vmware,ova,ovf",
    }),
    entry("/webhooks", "Notifications", "bell", "w", "webhooks:read", "webhooks", {
      load: () => import("./pages/webhooks.js"),
      tabs: [
        ["", "Webhooks and sinks", "webhooks:read", "syslog,nats,siem"],
        ["routes", "Alert routes", "alert-routes:read", "email,smtp,slack,teams"],
      ],
    }),
    entry("/access", "Access", "user", "u", "me:read", "teams", {
      load: () => import("./pages/access.js"),
      tabs: [
        ["me", "Your account", "me:read", "password,two-factor,2fa,mfa,totp,sessions"],
        ["keys", "API keys", "me:read", "tokens"],
        ["users", "Users", "users:read", "roles,permissions,rbac,add user"],
        ["service-accounts", "Service accounts", "service-accounts:read", "trusts"],
        [
          "providers",
          "Identity providers",
          "identity-providers:read",
          "sso,single sign-on,ldap,oidc,active directory,ad,realms",
        ],
        [
          "tenants",
          "Tenants",
          "tenants:read",
          "quotas,members,budgets,resource pools,encryption,kms",
        ],
      ],
    }),
    entry("/cells", "Federation", "network", "x", "cells:read", "federation", {
      load: () => import("./pages/cells.js"),
      terms: "cells,hub,sites,clusters,datacenter manager",
    }),
    entry("/clouds", "Clouds", "cloud", "y", "clouds:read", "clouds", {
      load: () => import("./pages/clouds.js"),
      terms: "aws,amazon,ec2,openstack,hybrid cloud,spending limits",
    }),
    entry("/cluster", "Cluster", "sliders", "c", "cluster:read", "maintenance", {
      load: () => import("./pages/cluster.js"),
      terms: "datacenter,vcenter",
      tabs: [
        ["", "Control plane", "cluster:read", "replicas,etcd,leader,quorum,ups"],
        ["joining", "Node enrolment", "cluster:read", "join tokens,approve,add node"],
        ["settings", "Settings", "cluster:read", "configuration,options,cpu model,evc,tls"],
        ["upkeep", "Backup and upgrade", "cluster:read", "updates"],
        ["restore", "Restore review", "cluster:read", "confirm restore,on hold"],
        ["selftest", "Self-test", "cluster:read", "selftest,check hardware"],
        ["peers", "Peers", "peers:read", "remote migration,cross-cluster migration"],
      ],
    }),
  ],
};

export const SECTIONS = Object.entries(GROUPS).flatMap(([group, sections]) =>
  sections.map((section) => ({ group, ...section })),
);

const PAGES = SECTIONS.flatMap(({ href, path = new RegExp(`^${href}$`), load, subpages = [] }) => [
  { path, load, section: href },
  ...subpages.map(([path, load]) => ({ path, load, section: href })),
]);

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
  peers: "maintenance#to-another-cluster",
  placement: "placement",
  "placement-rule": "placement",
  power: "node-loss",
  providers: "sign-on",
  router: "routers",
  routes: "alerts",
  "security-group": "security-groups",
  recovery: "disaster-recovery",
  selftest: "selftest",
  snapshots: "use-vms#snapshots",
  standby: "standbys",
  storage: "storage",
  updates: "maintenance#rolling-updates",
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
