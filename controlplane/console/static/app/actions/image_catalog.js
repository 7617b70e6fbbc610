/** Imports images from the catalog, and updates them. */

import { h, signal, useEffect } from "../../vendor/ui.js";
import { ApiProblem, get, pause, segment, send } from "../core/api.js";
import { useRead } from "../core/read.js";
import { forbidden } from "../core/session.js";
import { table } from "../core/store.js";
import { Button } from "../parts/button.js";
import { ProblemBand } from "../parts/page.js";
import { CatalogSettings } from "./image_catalog_settings.js";

/** @import { CatalogEntryView, ImageView, OperationView } from "../api" */

const POLL_MS = 500;
/** A failed import leaves no image that could show its error, so the last result is kept here. */
const status = signal("");
const failure = signal(/** @type {ApiProblem | null} */ (null));

/** @param {{isOpen: boolean, hasSettings?: boolean}} props */
export function Catalog({ isOpen, hasSettings }) {
  const { data, problem, reload } = useRead("/image-catalog");
  const images = table("image").all();
  const taken = new Set(images.flatMap((image) => (image.state === "failed" ? [] : image.name)));
  useEffect(() => clearResult, []);
  return h(
    "div",
    { class: "catalog" },
    data &&
      h(
        "details",
        { open: isOpen },
        h("summary", null, "Import from the image catalog"),
        h(
          "ul",
          null,
          data.entries.map((entry) =>
            h(Entry, { key: entry.name, entry, isTaken: taken.has(entry.name) }),
          ),
        ),
        hasSettings &&
          !forbidden("cluster:write") &&
          h(CatalogSettings, { catalog: data, after: reload }),
      ),
    status.value && h("p", { role: "status" }, status.value),
    h(ProblemBand, { problem: failure.value ?? problem }),
  );
}

function clearResult() {
  status.value = "";
  failure.value = null;
}

/** @param {{entry: CatalogEntryView, isTaken: boolean}} props */
function Entry({ entry: { name, description, login, cpu_level: level }, isTaken }) {
  const facts = [login && `user ${login}`, level].filter(Boolean).join(" · ");
  const not = isTaken ? "An image of this name exists" : forbidden("images:write");
  const onClick = () => follow(name, send("POST", "/images", { name, catalog: name }));
  return h(
    "li",
    null,
    h("div", null, description || name, h("div", { class: "quiet" }, facts)),
    h(Button, { label: `Import ${name}`, not, onClick }, "Import"),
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
