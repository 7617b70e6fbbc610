/** Lists the keys that act on the present page. */

import { h } from "../vendor/ui.js";
import { activeKeys } from "./core/keys.js";
import { Dialog } from "./parts/overlay.js";

/** @param {{close: () => void}} props */
export function KeyList({ close }) {
  const lines = new Map(activeKeys.value.map((each) => [each.does, each]));
  return h(
    Dialog,
    { title: "Keyboard shortcuts", onClose: close },
    h(
      "dl",
      { class: "keys" },
      Array.from(lines.values(), (each) =>
        h(
          "div",
          null,
          h(
            "dt",
            null,
            each.keys.split(" ").map((key) => h("kbd", null, key)),
          ),
          h("dd", null, each.does),
        ),
      ),
    ),
    h("p", { class: "quiet" }, "You can disable single-key shortcuts in the account menu."),
  );
}
