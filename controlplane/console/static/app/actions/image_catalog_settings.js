/** Lets administrators set the image catalog's mirror, and add and remove entries. */

import { h } from "../../vendor/ui.js";
import { segment, send } from "../core/api.js";
import { Button } from "../parts/button.js";
import { openForm } from "../parts/form.js";

/** @import { ImageCatalogView } from "../api" */

/** @type {import("../parts/form.js").FormField} */
const INTERNAL = {
  name: "internal",
  label: "Allow http and a private address for this server",
  type: "check",
};

/** @param {{catalog: ImageCatalogView, after: () => void}} props */
export function CatalogSettings({ catalog, after }) {
  const custom = catalog.entries.filter((entry) => entry.custom).map((entry) => entry.name);
  return h(
    "div",
    { class: "buttons" },
    h(Button, { onClick: () => setMirror(catalog, after) }, "Set mirror"),
    h(Button, { onClick: () => addEntry(after) }, "Add entry"),
    custom.length > 0 && h(Button, { onClick: () => removeEntry(custom, after) }, "Remove entry"),
  );
}

/** @param {ImageCatalogView} catalog @param {() => void} after */
function setMirror(catalog, after) {
  openForm({
    title: "Catalog mirror",
    verb: "Save",
    text: "The mirror serves the files of the built-in entries at URL/HOST/PATH.",
    values: catalog.mirror,
    fields: [{ name: "url", label: "URL", hint: "empty: download from the publishers" }, INTERNAL],
    send: ({ url, internal }) =>
      send("PUT", "/image-catalog/mirror", { url: url || null, internal }),
    after,
  });
}

/** @param {() => void} after */
function addEntry(after) {
  openForm({
    title: "Add catalog entry",
    verb: "Add",
    fields: [
      { name: "name", label: "Name", required: true },
      { name: "url", label: "Image URL", required: true },
      { name: "checksum_url", label: "Checksum file URL", required: true },
      { name: "login", label: "Login", hint: "the user who gets a VM's SSH keys" },
      { name: "cpu_level", label: "Required CPU level", hint: "Example: x86-64-v2" },
      INTERNAL,
    ],
    send: ({ name, url, checksum_url, ...optional }) =>
      send("POST", "/image-catalog/entries", { name, url, checksum_url, ...optional }),
    after,
  });
}

/** @param {string[]} names @param {() => void} after */
function removeEntry(names, after) {
  const options = names.map((name) => ({ value: name, label: name }));
  openForm({
    title: "Remove catalog entry",
    verb: "Remove",
    text: "Images that were imported from the entry stay.",
    values: { name: names[0] },
    fields: [{ name: "name", label: "Entry", type: "choice", options }],
    send: ({ name }) => send("DELETE", `/image-catalog/entries/${segment(name)}`),
    after,
  });
}
