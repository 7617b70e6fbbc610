/** States on which node a VM is, after another tool has migrated its guest. */

import { h, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, newKey, send } from "../core/api.js";
import { Button } from "../parts/button.js";
import { TextField } from "../parts/fields.js";
import { Dialog } from "../parts/overlay.js";
import { ProblemBand } from "../parts/page.js";

/** @import { VmRow } from "../api" */

/** @type {Record<string, string>} */
const HINTS = {
  data_unconfirmed:
    "The VM can then start from its own disks, without any data that you have not copied back.",
  changes_lost: "The VM stays stopped. You can then repeat these changes, or start without them.",
};

/** @param {{vm: VmRow, close: () => void}} props */
export function LocateDialog({ vm, close }) {
  const [node, setNode] = useState("");
  const keys = useRef(/** @type {Map<string, string>} */ (new Map())).current;
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const run = async () => {
    const key = keys.get(node) ?? newKey();
    keys.set(node, key);
    try {
      await send("POST", `/vms/${vm.id}/actions/locate`, { node: node.trim() }, { key });
      close();
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
    }
  };
  return h(
    Dialog,
    {
      title: `Locate ${vm.name}`,
      onClose: close,
      actions: [
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", type: "submit", form: "locate", onClick: run }, "Locate"),
      ],
    },
    h("p", null, `${vm.name}: ${vm.waits?.message}.`),
    h(
      "form",
      { id: "locate", onSubmit: (/** @type {Event} */ event) => event.preventDefault() },
      h(TextField, {
        label: "Current node",
        hint:
          HINTS[vm.waits?.code ?? ""] ??
          "If the guest is running on that node, it keeps running. Otherwise the VM is marked " +
            "as stopped: make sure that it is not running on a host outside the cluster.",
        value: node,
        onChange: setNode,
        autofocus: true,
      }),
    ),
    h(ProblemBand, { problem }),
  );
}
