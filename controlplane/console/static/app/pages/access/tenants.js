/** Tenants: what they use, and what they may. */

import { h } from "../../../vendor/ui.js";
import { setBudget } from "../../actions/budget.js";
import { DeletionNotes } from "../../actions/deletion_notes.js";
import { segment, send } from "../../core/api.js";
import { gib, mib } from "../../core/format.js";
import { money } from "../../core/money.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { numberOf, openForm } from "../../parts/form.js";
import { listing, tableAnswer } from "../../parts/listing.js";
import { ask, Dialog, openDialog } from "../../parts/overlay.js";
import { Card, Empty } from "../../parts/page.js";
import { showEncryption } from "./encryption.js";

/** @import { Quota, TenantView } from "../../api" */

/** @type {[keyof Quota, string, (value: number) => string][]} */
const LIMITS = [
  ["vms", "VMs", String],
  ["vcpus", "vCPUs", String],
  ["memory_mib", "Memory", mib],
  ["disk_gib", "Disk", gib],
  ["volumes", "Volumes", String],
  ["snapshots", "Snapshots", String],
  ["addresses", "Addresses", String],
  ["networks", "Overlay networks", String],
  ["security_groups", "Security groups", String],
  ["routers", "Routers", String],
  ["floating_ips", "Floating IPs", String],
  ["load_balancers", "Load balancers", String],
  ["api_keys", "API keys", String],
];
/** The tenant of a cell that needs no teams. */
const DEFAULT = "default";
const MEMBERS_SHOWN = 500;
const UNITS = /** @type {Record<string, string>} */ ({
  memory_mib: " in MiB",
  disk_gib: " in GiB",
});

export function Tenants() {
  const answer = tableAnswer(table("tenant"));
  const not = forbidden("tenants:write");
  const notSee = forbidden("service-accounts:read");
  return h(
    Card,
    { title: "Tenants", actions: h(Button, { icon: "plus", not, onClick: create }, "Add tenant") },
    listing({
      answer,
      label: "Tenants",
      head: ["Name", "Usage", "Monthly budget", ""],
      empty: h(
        Empty,
        null,
        "A tenant has its own VMs, members and quota. Tenants cannot see each other's resources.",
      ),
      row: (tenant) => [
        h("span", null, tenant.name, h("small", { class: "about" }, ` ${tenant.description}`)),
        [
          usage(tenant),
          tenant.cells?.length > 0 &&
            h("small", { class: "about" }, `In this cell; also in ${tenant.cells.join(", ")}`),
          tenant.has_key && h("small", { class: "about" }, "Encrypts new disks"),
          tenant.share_memory && h("small", { class: "about" }, "Shares memory"),
        ],
        money(tenant.budget),
        h(
          "span",
          { class: "buttons" },
          h(Button, { not: notSee, onClick: () => showMembers(tenant) }, "Members"),
          h(Button, { not, onClick: () => setLimits(tenant) }, "Quota"),
          h(Button, { not, onClick: () => setBudget(tenant) }, "Budget"),
          h(Button, { not, onClick: () => setSharing(tenant) }, "KSM"),
          h(
            Button,
            { not: forbidden("vms:read"), onClick: () => showEncryption(tenant) },
            "Encryption",
          ),
          h(
            Button,
            {
              look: "danger",
              not: not || (tenant.id === DEFAULT ? "the default tenant cannot be deleted" : ""),
              onClick: () => remove(tenant),
            },
            "Delete",
          ),
        ),
      ],
    }),
  );
}

/** @param {TenantView} tenant */
function usage(tenant) {
  const parts = LIMITS.filter(([name]) => tenant.usage[name] || tenant.quota[name] !== null).map(
    ([name, label, write]) => {
      const limit = tenant.quota[name];
      const used = tenant.usage[name] ?? 0;
      const text = `${label} ${write(used)}${limit === null || limit === undefined ? "" : ` of ${write(limit)}`}`;
      const isFull = limit !== null && limit !== undefined && used >= limit;
      return h("li", { class: isFull ? "warn" : "" }, text);
    },
  );
  return parts.length ? h("ul", { class: "tenant-usage" }, parts) : "none";
}

/** @param {TenantView} tenant */
function showMembers(tenant) {
  openDialog((close) => h(Members, { tenant, close }));
}

/** @param {{tenant: TenantView, close: () => void}} props */
function Members({ tenant, close }) {
  const answer = useRead(`/tenants/${segment(tenant.id)}/members`, [], {
    query: { limit: MEMBERS_SHOWN },
  });
  return h(
    Dialog,
    { title: `Members of ${tenant.name}`, onClose: close },
    listing({
      answer,
      label: "Members",
      head: ["Name", "Type", "Role", "Assigned"],
      empty: h(Empty, null, "No roles are assigned in this tenant."),
      row: (member) => [
        member.disabled ? `${member.name} (disabled)` : member.name,
        member.kind.replace("-", " "),
        member.role,
        member.by_group ? "through an SSO group" : "directly",
      ],
    }),
    answer.data?.next_cursor && h("p", { class: "quiet" }, `Showing the first ${MEMBERS_SHOWN}.`),
  );
}

function create() {
  openForm({
    title: "Add tenant",
    verb: "Add",
    fields: [
      { name: "name", label: "Name", required: true },
      { name: "description", label: "Description" },
    ],
    send: ({ name, description = "" }, key) =>
      send("POST", "/tenants", { name, description }, { key }),
  });
}

/** @param {TenantView} tenant */
function setLimits(tenant) {
  openForm({
    title: `Quota of ${tenant.name}`,
    verb: "Save",
    text: "Leave a field empty for no limit. A limit below current usage does not stop any VMs.",
    values: Object.fromEntries(LIMITS.map(([name]) => [name, tenant.quota[name] ?? ""])),
    fields: LIMITS.map(([name, label]) => ({
      name,
      label: `${label}${UNITS[name] ?? ""}`,
      type: "number",
      pointer: `/quota/${name}`,
    })),
    send: (values) => {
      const quota = Object.fromEntries(
        LIMITS.map(([name]) => [name, numberOf(values[name]) ?? null]),
      );
      return send("PATCH", `/tenants/${segment(tenant.id)}`, { quota });
    },
  });
}

/** @param {TenantView} tenant */
function setSharing(tenant) {
  openForm({
    title: `Memory sharing of ${tenant.name}`,
    verb: "Save",
    text:
      "On nodes with KSM, the VMs of all sharing tenants share identical memory pages. Merged " +
      "pages leak information between guests.",
    values: { share: tenant.share_memory },
    fields: [
      {
        name: "share",
        label: "Share memory",
        type: "check",
        hint: "A change applies from each VM's next start or migration.",
      },
    ],
    command: ({ share }) =>
      `novacron tenant set ${tenant.name} --${share ? "" : "no-"}share-memory`,
    send: ({ share }) => send("PATCH", `/tenants/${segment(tenant.id)}`, { share_memory: share }),
  });
}

/** @param {TenantView} tenant */
function remove(tenant) {
  ask({
    title: `Delete the tenant ${tenant.name}?`,
    text: [
      h(
        "p",
        null,
        "It must be in no other cell, and have no VMs, images, volumes, networks or templates.",
      ),
      h(DeletionNotes, { path: `/tenants/${segment(tenant.id)}` }),
    ],
    verb: "Delete",
    run: () => send("DELETE", `/tenants/${segment(tenant.id)}`),
  });
}
