/** Finds objects, pages and actions by a few letters: "web-1", "drain n1", "create". */

import { h, useEffect, useMemo, useState } from "../vendor/ui.js";
import { nodeActions } from "./actions/node.js";
import { createVm, vmActions } from "./actions/vm.js";
import { go, nodePath, vmPath } from "./core/router.js";
import { forbidden, may } from "./core/session.js";
import { table, tables } from "./core/store.js";
import { SECTIONS } from "./pages.js";
import { libraryPath, pathOf, tenantOf } from "./parts/events.js";
import { withValue } from "./parts/fields.js";
import { Icon } from "./parts/icon.js";
import { openInItsTenant, useVmsOfOtherTenants } from "./parts/other_tenants.js";
import { Dialog } from "./parts/overlay.js";

/** @import { VmRow } from "./api" */
/** @typedef {import("./core/store.js").Rows} Rows */
/**
 * @typedef {object} Entry
 * @property {string} text what is searched and shown
 * @property {string} about
 * @property {string} [words] that also find it
 * @property {() => unknown} run
 * @property {string[]} [addresses]
 * @property {string} [not]
 * @property {import("./parts/icon.js").IconName} [icon]
 */

const SHOWN_MAX = 12;
/** @type {import("./core/store.js").LibraryKind[]} */
const LIBRARY = ["image", "volume", "network", "template", "flavor", "ssh-key"];
/** Kinds whose objects are found by their names alone. */
const NAMED = /** @type {const} */ ([
  "import",
  "import-source",
  "tenant",
  "user",
  "service-account",
  "identity-provider",
  "standby",
  "backup-plan",
  "backup-target",
  "vault",
]);
/** @type {import("./core/store.js").Kind[]} */
const SEARCHED = ["vm", "node", ...NAMED, ...LIBRARY];

/**
 * The tabs and parts of pages: address, label, the permission that it needs, and other words for it.
 * @type {[string, string, string, string?][]}
 */
const TABS = [
  ["/access?tab=me", "Your account", "me:read", "password second factor sessions"],
  ["/access?tab=keys", "API keys", "me:read", "tokens"],
  ["/access?tab=users", "Users", "users:read", "roles people"],
  ["/access?tab=service-accounts", "Service accounts", "service-accounts:read", "trusts"],
  ["/access?tab=providers", "Identity providers", "identity-providers:read", "sso ldap oidc"],
  ["/access?tab=tenants", "Tenants", "tenants:read", "quotas members budgets"],
  ["/activity", "Operations", "operations:read", "tasks"],
  ["/activity?tab=events", "Events", "events:read", "log"],
  ["/activity?tab=audit", "Audit", "audit:read", "log"],
  ["/cluster", "Control plane", "cluster:read", "replicas etcd leader"],
  ["/cluster?tab=joining", "Nodes to let in", "cluster:read", "add join tokens approve"],
  ["/cluster?tab=settings", "Settings", "cluster:read", "configuration"],
  ["/cluster?tab=upkeep", "Backup and upgrade", "cluster:read"],
  ["/cluster?tab=selftest", "Self-test", "cluster:read", "selftest check hardware"],
  ["/costs", "Report", "costs:read"],
  ["/costs?tab=prices", "Price lists", "costs:read", "prices"],
  ["/library?tab=template", "Templates", "templates:read"],
  ["/library?tab=image", "Images", "images:read", "iso storage"],
  ["/library?tab=volume", "Volumes", "volumes:read", "disks storage"],
  ["/library?tab=network", "Networks", "networks:read", "bridges vlans"],
  ["/library?tab=flavor", "Flavors", "flavors:read", "sizes"],
  ["/library?tab=ssh-key", "SSH keys", "ssh-keys:read"],
  ["/", "Alerts", "cluster:read", "problems findings"],
  ["/", "Storage pools", "nodes:read", "capacity"],
  ["/backups", "Backup plans", "backup-plans:read"],
  ["/backups", "Backup targets and vaults", "vaults:read", "storage"],
  ["/webhooks", "Sinks", "event-sinks:read", "syslog nats"],
];

/** @param {{close: () => void, early: () => string}} props `early`: what was typed before the focus was here */
export function Palette({ close, early }) {
  const [text, setText] = useState("");
  useEffect(() => setText(early()), []);
  const [chosen, setChosen] = useState(0);
  const versions = SEARCHED.map((kind) => table(kind).version.value);
  const first = useVmsOfOtherTenants(null);
  const named = useVmsOfOtherTenants(text.trim());
  const others = [...new Map([...first, ...named].map((vm) => [vm.id, vm])).values()];
  const found = useMemo(() => search(text, others), [text, others.length, ...versions]);
  const here = Math.min(chosen, found.length - 1);
  /** @param {Entry | undefined} entry */
  const run = (entry) => {
    if (!entry || entry.not) return;
    close();
    entry.run();
  };
  /** @param {KeyboardEvent} event */
  const press = (event) => {
    if (event.key === "ArrowDown") setChosen((here + 1) % found.length);
    else if (event.key === "ArrowUp") setChosen((here - 1 + found.length) % found.length);
    else if (event.key === "Enter") run(found[here]);
    else return;
    event.preventDefault();
  };
  return h(
    Dialog,
    { title: "Search or do", onClose: close },
    h("input", {
      type: "search",
      role: "combobox",
      "aria-label": "Search or do",
      "aria-expanded": "true",
      "aria-controls": "palette-found",
      "aria-activedescendant": found.length ? `palette-${here}` : undefined,
      placeholder: "web-1, drain n1, create, images…",
      autocomplete: "off",
      spellcheck: false,
      autofocus: true,
      value: text,
      onInput: withValue((typed) => {
        setText(typed);
        setChosen(0);
      }),
      onKeyDown: press,
    }),
    h(
      "ul",
      { class: "palette", id: "palette-found", role: "listbox", "aria-label": "Found" },
      found.map((entry, index) =>
        h(
          "li",
          {
            id: `palette-${index}`,
            role: "option",
            "aria-selected": `${index === here}`,
            "aria-disabled": entry.not ? "true" : undefined,
            onClick: () => run(entry),
          },
          h(Icon, { name: entry.icon ?? "right" }),
          h("span", null, entry.text),
          h("small", null, entry.not || entry.about),
        ),
      ),
    ),
    text && !found.length && h("p", { class: "quiet" }, `Nothing matches ${text}`),
  );
}

/**
 * Return the entries that have all words of a text, the best first.
 * @param {string} text
 * @param {VmRow[]} others the VMs of other tenants
 */
function search(text, others) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  /** @type {{entry: Entry, rank: number}[]} */
  const found = [];
  for (const entry of entries(words, others)) {
    const name = entry.text.toLowerCase();
    const all = `${name} ${entry.about.toLowerCase()} ${entry.words ?? ""}`;
    if (!words.every((word) => all.includes(word))) continue;
    const isExact = [name, ...(entry.addresses ?? [])].includes(text.trim().toLowerCase());
    const starts = words.filter((word) => ` ${name}`.includes(` ${word}`)).length;
    found.push({ entry, rank: isExact ? -1000 : name.length - 50 * starts });
  }
  found.sort((one, other) => one.rank - other.rank);
  return found.slice(0, SHOWN_MAX).map(({ entry }) => entry);
}

/**
 * @param {string[]} words
 * @param {VmRow[]} others
 * @returns {Generator<Entry>}
 */
function* entries(words, others) {
  yield { text: "Create VM", about: "", icon: "plus", run: createVm, not: forbidden("vms:write") };
  for (const each of SECTIONS) {
    if (may(each.needs)) yield { text: each.label, about: "page", run: () => go(each.href) };
  }
  if (!words.length) return;
  yield* places();
  yield* objects("vm", "VM", vmPath, vmActions, words);
  for (const vm of others) {
    const { name: text, addresses } = vm;
    const about = [`VM of tenant ${tenantOf(vm)}`, ...addresses].join(" ");
    yield { text, about, addresses, icon: "dot", run: () => openInItsTenant(vm) };
  }
  yield* objects("node", "node", nodePath, nodeActions, words);
  for (const kind of LIBRARY) {
    for (const row of tables[kind].all()) {
      const about = "overlay" in row && row.overlay ? `network of ${tenantOf(row)}` : kind;
      yield { text: row.name, about, run: () => go(libraryPath(kind, row.id, row.name)) };
    }
  }
  for (const kind of NAMED) {
    for (const { id, name } of tables[kind].all()) {
      yield { text: name, about: kind.replace("-", " "), run: () => go(pathOf(kind, id, name)) };
    }
  }
}

/** Return the tabs of pages, and the manual. @returns {Generator<Entry>} */
function* places() {
  for (const [href, text, needs, words] of TABS) {
    const section = SECTIONS.find((each) => each.href === href.split("?")[0]);
    if (may(needs)) yield { text, about: `in ${section?.label}`, words, run: () => go(href) };
  }
  const run = () => open("/docs", "_blank", "noopener");
  yield { text: "Manual", about: "opens a new tab", words: "help docs documentation", run };
}

/**
 * Return objects whose name or address has one of the words, each with its actions if there are more words.
 * @template {"vm" | "node"} K
 * @param {K} kind
 * @param {string} noun
 * @param {(row: Rows[K]) => string} pageOf
 * @param {(row: Rows[K]) => import("./actions/vm.js").Action[]} actionsOf
 * @param {string[]} words
 * @returns {Generator<Entry>}
 */
function* objects(kind, noun, pageOf, actionsOf, words) {
  for (const row of tables[kind].all()) {
    const addresses = "addresses" in row ? row.addresses : [];
    const names = `${row.name.toLowerCase()} ${addresses.join(" ")}`;
    if (!words.some((word) => names.includes(word))) continue;
    const about = [noun, ...addresses].join(" ");
    yield { text: row.name, about, addresses, icon: "dot", run: () => go(pageOf(row)) };
    if (words.length < 2) continue;
    for (const action of actionsOf(row)) {
      yield {
        text: `${action.label.replace("…", "")} ${row.name}`,
        about,
        icon: action.icon,
        not: action.not,
        run: () => action.run?.(),
      };
    }
  }
}
