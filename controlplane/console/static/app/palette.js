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
import { Dialog } from "./parts/overlay.js";

/** @typedef {import("./core/store.js").Rows} Rows */
/**
 * @typedef {object} Entry
 * @property {string} text what is searched and shown
 * @property {string} about
 * @property {() => unknown} run
 * @property {string[]} [addresses]
 * @property {string} [not]
 * @property {import("./parts/icon.js").IconName} [icon]
 */

const SHOWN_MAX = 12;
/** @type {import("./core/store.js").LibraryKind[]} */
const LIBRARY = ["image", "volume", "network", "template", "flavor", "ssh-key"];
/** Tenants only give their names to networks. @type {import("./core/store.js").Kind[]} */
const SEARCHED = ["vm", "node", "tenant", "import", "import-source", ...LIBRARY];

/** @param {{close: () => void, early: () => string}} props `early`: what was typed before the focus was here */
export function Palette({ close, early }) {
  const [text, setText] = useState("");
  useEffect(() => setText(early()), []);
  const [chosen, setChosen] = useState(0);
  const versions = SEARCHED.map((kind) => table(kind).version.value);
  const found = useMemo(() => search(text), [text, ...versions]);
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
 */
function search(text) {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  /** @type {{entry: Entry, rank: number}[]} */
  const found = [];
  for (const entry of entries(words)) {
    const name = entry.text.toLowerCase();
    const all = `${name} ${entry.about.toLowerCase()}`;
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
 * @returns {Generator<Entry>}
 */
function* entries(words) {
  yield { text: "Create VM", about: "", icon: "plus", run: createVm, not: forbidden("vms:write") };
  for (const each of SECTIONS) {
    if (may(each.needs)) yield { text: each.label, about: "page", run: () => go(each.href) };
  }
  if (!words.length) return;
  yield* objects("vm", "VM", vmPath, vmActions, words);
  yield* objects("node", "node", nodePath, nodeActions, words);
  for (const kind of LIBRARY) {
    for (const row of tables[kind].all()) {
      const about = "overlay" in row && row.overlay ? `network of ${tenantOf(row)}` : kind;
      yield { text: row.name, about, run: () => go(libraryPath(kind, row.id, row.name)) };
    }
  }
  for (const kind of /** @type {const} */ (["import", "import-source"])) {
    for (const { id, name } of tables[kind].all()) {
      yield { text: name, about: kind.replace("-", " "), run: () => go(pathOf(kind, id, name)) };
    }
  }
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
