/** Shows a secret that the API returns only once. */

import { h } from "../../vendor/ui.js";
import { Button, Copy } from "./button.js";
import { Dialog, openDialog } from "./overlay.js";
import { Band } from "./page.js";

/** @import { Children } from "../../vendor/ui.js" */

/**
 * @param {string} title
 * @param {string} secret
 * @param {Children} [more] what to do with it
 */
export function showSecret(title, secret, more) {
  openDialog((close) =>
    h(
      Dialog,
      {
        title,
        onClose: close,
        actions: h(Button, { look: "primary", onClick: close }, "Done"),
      },
      h(Band, { look: "warn" }, "This is shown only once. Store it securely."),
      h("p", { class: "secret" }, h("code", null, secret), h(Copy, { text: secret })),
      more,
    ),
  );
}
