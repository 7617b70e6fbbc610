/** Deleted VMs and volumes: who deleted them and why, undelete, purge. */

import { h } from "../../vendor/ui.js";
import { send, tenant } from "../core/api.js";
import { expiryChanges } from "../core/expiry.js";
import { bytes, gib, quoted } from "../core/format.js";
import { useRead } from "../core/read.js";
import { place } from "../core/router.js";
import { forbidden, may } from "../core/session.js";
import { events } from "../core/stream.js";
import { Button } from "../parts/button.js";
import { tenantOf } from "../parts/events.js";
import { openForm } from "../parts/form.js";
import { listing } from "../parts/listing.js";
import { notifyDone, notifyWarnings } from "../parts/notices.js";
import { ask } from "../parts/overlay.js";
import { Ago, Band, Empty, PageHead, Tabs } from "../parts/page.js";

/** @import { DeletedView } from "../api" */
/** @typedef {"vm" | "volume"} Kind */

const TABS = [
  { id: "vm", label: "VMs", href: "/deleted" },
  { id: "volume", label: "Volumes", href: "/deleted?tab=volume" },
];
/** The API's largest page, and more than one tenant can have. */
const LIMIT = 500;
const CHANGES = /^(vm|volume)\.(deleted|undeleted|purged)$/;

export default function Deleted() {
  /** @type {Kind} */
  const kind = place.value.query.get("tab") === "volume" ? "volume" : "vm";
  const nouns = kind === "vm" ? "VMs" : "volumes";
  const change = events.value.find((event) => CHANGES.test(event.kind))?.seq;
  const path = kind === "vm" ? "/deleted-vms" : "/deleted-volumes";
  const { data, problem, reload } = useRead(path, [change], { query: { limit: LIMIT } });
  const not = forbidden(`${kind}s:write`);
  const notPurge = not || forbidden("vms:purge");
  const isOfTenants = tenant.value === "*";
  return [
    h(PageHead, {
      key: "head",
      title: `Deleted ${nouns}`,
      command: `novacron ${kind} ls --deleted`,
    }),
    may("volumes:read") && h(Tabs, { key: "tabs", tabs: TABS, open: kind, label: "Deleted" }),
    data?.next_cursor &&
      h(
        Band,
        { look: "info" },
        `These are the oldest ${LIMIT}. Choose a tenant to see newer ones.`,
      ),
    listing({
      answer: { data: data && { items: [...data.items].reverse() }, problem, reload },
      label: `Deleted ${nouns}`,
      head: ["Name", ...(isOfTenants ? ["Tenant"] : []), "Deleted", "By", "Size", "Purged", ""],
      empty: h(Empty, null, `There are no deleted ${nouns} that can be undeleted.`),
      row: (item) => [
        h("strong", { title: item.id }, item.name),
        ...(isOfTenants ? [tenantOf(item)] : []),
        h(Ago, { at: item.deleted_at }),
        [item.deleted_by, item.cause && h("div", { class: "quiet" }, item.cause)],
        sizeOf(item),
        item.purge_waits ? `On hold: ${item.purge_waits}` : h(Ago, { at: item.kept_until }),
        h(
          "div",
          { class: "buttons" },
          h(Button, { not, onClick: () => undelete(kind, item, reload) }, "Undelete…"),
          h(
            Button,
            { not: notPurge, look: "danger", onClick: () => purge(kind, item, reload) },
            "Purge…",
          ),
        ),
      ],
    }),
  ];
}

/** @param {DeletedView} item */
function sizeOf({ disks, used_bytes: used }) {
  const size = gib(disks.reduce((sum, disk) => sum + disk.size_gib, 0));
  return used === null ? size : `${size}, ${bytes(used)} used`;
}

/** @param {Kind} kind @param {DeletedView} item @param {() => void} reload */
function undelete(kind, { id, name: before }, reload) {
  openForm({
    title: `Undelete ${before}`,
    verb: "Undelete",
    text:
      kind === "vm"
        ? "It comes back stopped and outside its group. An address or volume that has been taken since is left out."
        : "It comes back detached.",
    values: { name: before, until: "" },
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"] },
      {
        name: "until",
        label: "Shut down at",
        type: "datetime-local",
        hint: "In your local time; it is deleted 7 days later. Leave empty for no expiry.",
        pointer: "/expiry",
        when: () => kind === "vm",
      },
    ],
    command: ({ name, until }) => {
      const at = expiryOf(until)?.until;
      return `novacron ${kind} undelete ${id} --name ${quoted(name)}${at ? ` --until ${at}` : ""}`;
    },
    send: async ({ name, until }, key) => {
      const order = { name, expiry: expiryOf(until) };
      const back = await send("POST", `/deleted-${kind}s/${id}/actions/undelete`, order, { key });
      notifyDone(`Undeleted ${name}${kind === "vm" ? ", stopped" : ""}.`);
      if ("notes" in back) notifyWarnings(name, back.notes);
    },
    after: reload,
  });
}

/** @param {string} until */
function expiryOf(until) {
  return until ? expiryChanges({ until, keepDays: "" }) : undefined;
}

/** @param {Kind} kind @param {DeletedView} item @param {() => void} reload */
function purge(kind, { id, name, doubted }, reload) {
  ask({
    title: `Purge ${name}?`,
    text: doubted
      ? "No node knows it as deleted since the cluster restore, so only its record is removed, and no file. This cannot be undone."
      : "Its data is deleted for good. This cannot be undone.",
    verb: "Purge",
    run: async () => {
      await send("DELETE", `/deleted-${kind}s/${id}`);
      notifyDone("");
      reload();
    },
  });
}
