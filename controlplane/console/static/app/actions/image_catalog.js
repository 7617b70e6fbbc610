/** Imports images from the catalog, and updates them. */

import { h, signal } from "../../vendor/ui.js";
import { ApiProblem, get, pause, segment, send } from "../core/api.js";
import { useRead } from "../core/read.js";
import { forbidden } from "../core/session.js";
import { table } from "../core/store.js";
import { Button } from "../parts/button.js";
import { ProblemBand } from "../parts/page.js";

/** @import { CatalogEntryView, ImageView, OperationView } from "../api" */

const POLL_MS = 500;
/** A failed import leaves no image that could show its error, so the last result is kept here. */
const status = signal("");
const failure = signal(/** @type {ApiProblem | null} */ (null));

/** Offers the entries that are not imported yet. @param {{isOpen: boolean}} props */
export function Catalog({ isOpen }) {
  const { data, problem } = useRead("/image-catalog");
  const images = table("image").all();
  const taken = new Set(images.flatMap((image) => (image.state === "failed" ? [] : image.name)));
  const entries = data?.entries.filter((entry) => !taken.has(entry.name)) ?? [];
  return h(
    "div",
    { class: "catalog" },
    entries.length > 0 &&
      h(
        "details",
        { open: isOpen },
        h("summary", null, "Import from the image catalog"),
        h("ul", null, entries.map((entry) => h(Entry, { key: entry.name, entry }))),
      ),
    status.value && h("p", { role: "status" }, status.value),
    h(ProblemBand, { problem: failure.value ?? problem }),
  );
}

/** @param {{entry: CatalogEntryView}} props */
function Entry({ entry: { name, description, login, cpu_level: level } }) {
  const facts = [login && `user ${login}`, level].filter(Boolean).join(" · ");
  const onClick = () => void follow(name, send("POST", "/images", { name, catalog: name }));
  return h(
    "li",
    null,
    h("div", null, description || name, h("div", { class: "quiet" }, facts)),
    h(Button, { label: `Import ${name}`, not: forbidden("images:write"), onClick }, "Import"),
  );
}

/** @param {ImageView} image @returns {import("../parts/overlay.js").Item[]} */
export function updateItems(image) {
  if (!image.catalog || image.superseded || image.state === "importing") return [];
  const run = () => follow(image.name, send("POST", `/images/${segment(image.id)}/actions/update`));
  return [{ label: "Update to the latest build", not: forbidden("images:write"), run }];
}

/** Show how an import ends. @param {string} name @param {Promise<OperationView>} started */
async function follow(name, started) {
  failure.value = null;
  status.value = `Importing the latest build of ${name}…`;
  try {
    let operation = await started;
    while (operation.state === "running") {
      await pause(POLL_MS);
      operation = await get(`/operations/${segment(operation.id)}`);
    }
    if (operation.error) throw new ApiProblem(operation.error);
    status.value = operation.steps.length
      ? `The latest build of ${name} is ready for new VMs.`
      : `${name} is up to date.`;
  } catch (error) {
    if (!(error instanceof ApiProblem)) throw error;
    status.value = "";
    failure.value = error;
  }
}
