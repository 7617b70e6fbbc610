/** Asks for a text that a guest gets as if it were typed. */

import { h, useState } from "../../vendor/ui.js";
import { choose, chosen } from "../core/prefs.js";
import { Button } from "../parts/button.js";
import { SelectField, TextField } from "../parts/fields.js";
import { Dialog } from "../parts/overlay.js";
import { LAYOUTS } from "./key_strokes.js";

const OPTIONS = Object.entries(LAYOUTS).map(([value, { label }]) => ({ value, label }));

/**
 * @param {{guest: {type: (text: string, layout: string) => string[], focus: () => void},
 *   kind: string, close: () => void}} props
 */
export function TypeDialog({ guest, kind, close }) {
  const [text, setText] = useState("");
  const [error, setError] = useState("");
  const layout = chosen("guestKeyboard", "us");
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    const missing = guest.type(text, layout);
    if (missing.length) {
      setError(`This keyboard layout has no ${missing.join(" ")}. Nothing was typed.`);
      return;
    }
    close();
    guest.focus();
  };
  return h(
    Dialog,
    {
      title: "Type text",
      onClose: close,
      actions: [
        h(Button, { onClick: close }, "Cancel"),
        h(
          Button,
          {
            look: "primary",
            type: "submit",
            form: "type-text",
            not: text ? "" : "there is no text",
          },
          "Type",
        ),
      ],
    },
    h(
      "form",
      { id: "type-text", onSubmit: submit },
      h(TextField, {
        label: "Text",
        hint: "Line breaks are sent as Enter.",
        rows: 5,
        value: text,
        error,
        autofocus: true,
        onChange: (next) => {
          setText(next);
          setError("");
        },
      }),
      kind === "screen" &&
        h(SelectField, {
          label: "Guest keyboard layout",
          hint: "Must match the layout set in the guest, or the wrong characters are typed.",
          value: layout,
          options: OPTIONS,
          onChange: (next) => choose("guestKeyboard", next),
        }),
    ),
  );
}
