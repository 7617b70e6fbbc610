/** The files that nodes retain although the restored records lack them. */

import { h } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { bytes } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { listing } from "../../parts/listing.js";
import { ask } from "../../parts/overlay.js";
import { Card, Empty } from "../../parts/page.js";

export function UnrecordedFiles() {
  const { data: files, problem, reload } = useRead("/cluster/restore-review/files");
  const items = files?.items.map((file, place) => ({ ...file, id: `${place}` }));
  const smaller = files ? files.total - files.items.length : 0;
  /** @param {string} id @param {string} node */
  const recover = (id, node) => {
    const name = `recovered-${id.slice(-6)}`;
    ask({
      title: "Recover this volume?",
      text: `It comes back detached. If it has no record, it is named ${name}.`,
      isFinal: false,
      verb: "Recover",
      run: () =>
        send("POST", "/cluster/actions/recover-volume", { id, name, node: node || null }).then(
          reload,
        ),
    });
  };
  return h(
    Card,
    { title: "Files that the records lack" },
    listing({
      answer: { data: items && { items }, problem, reload },
      label: "Files without a record",
      head: ["File", "Kind", "VM", "Pool", "Node", "Used", "Action"],
      empty: h(Empty, null, "None were found."),
      row: (file) => [
        file.name,
        file.kind.replace("_", " "),
        file.vm_name,
        file.pool,
        file.node || "Shared",
        bytes(file.used_bytes),
        file.kind === "volume" &&
          h(
            Button,
            { not: forbidden("cluster:write"), onClick: () => recover(file.owner, file.node) },
            "Recover volume",
          ),
      ],
    }),
    smaller > 0 && h("p", { class: "quiet" }, `And ${smaller} smaller files.`),
    files?.unchecked.map((reason) =>
      h("p", { key: reason, class: "quiet" }, `Files were not checked in ${reason}.`),
    ),
  );
}
