/** Columns and the details dialog that the tabs of the Networks page share. */

import { h } from "../../../vendor/ui.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { Icon } from "../../parts/icon.js";
import { Dialog, openDialog } from "../../parts/overlay.js";
import { Band } from "../../parts/page.js";
import { NAME } from "../library/kind.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @template Row @typedef {import("../library/kind.js").Kind<Row>} Kind */
/** @template Row @typedef {import("../../parts/grid.js").Column<Row>} Column */
/** @typedef {{id: string, name: string, tenant?: string}} Owned */

/** A narrower list has cards, with room for one line of facts. */
export const WIDE_PX = 560;

/**
 * Return a kind whose first column opens the details of a row, and whose menu edits it.
 * @template {Owned} Row
 * @param {Kind<Row> & {nameTitle?: string, details: (row: Row) => Children,
 *   warnings: (row: Row) => readonly string[], edit: (row: Row) => void}} kind
 * @returns {Kind<Row>}
 */
export function editable(kind) {
  const not = () => forbidden(`${kind.id}s:write`);
  /** @param {Row} first */
  const show = (first) =>
    openDialog((close) => {
      const row = /** @type {Row} */ (table(kind.id).find(first.id) ?? first);
      const edit = h(
        Button,
        { look: "primary", not: not(), onClick: () => kind.edit(row) },
        "Edit",
      );
      return h(
        Dialog,
        { title: row.name, onClose: close, actions: edit },
        kind.warnings(row).map((text) => h(Band, { look: "warn" }, `Warning: ${text}`)),
        kind.details(row),
      );
    });
  /** @param {Row} row */
  const cell = (row) => [
    h("button", { type: "button", class: "link", onClick: () => show(row) }, row.name),
    kind.warnings(row).length > 0 && [
      " ",
      h(
        Badge,
        { look: "warn", title: kind.warnings(row).join("; ") },
        h(Icon, { name: "alert", label: "Warning" }),
      ),
    ],
  ];
  return {
    ...kind,
    columns: [{ ...NAME, title: kind.nameTitle ?? NAME.title, cell }, ...kind.columns],
    more: (row) => [
      { label: "Details", run: () => show(row) },
      { label: "Edit…", not: not(), run: () => kind.edit(row) },
    ],
  };
}

/**
 * Return a column of text that sorts by it; its title has what does not fit.
 * @template Row
 * @param {string} title
 * @param {(row: Row) => string} text
 * @param {number} [from] the least width of a list that has the column
 * @returns {Column<Row>}
 */
export function textColumn(title, text, from) {
  return {
    id: title.toLowerCase(),
    title,
    width: "minmax(90px, 1.5fr)",
    from,
    order: text,
    cell: (row) => h("span", { title: text(row) }, text(row) || "–"),
  };
}

/** Return the outside networks to choose from. @param {string} none the first choice */
export function outsideChoices(none) {
  const outside = table("network")
    .all()
    .filter((network) => network.uplink);
  const options = outside.map(({ name, subnet }) => ({
    value: name,
    label: `${name} (${subnet})`,
  }));
  return [{ value: "", label: outside.length ? none : "no outside network yet" }, ...options];
}
