/** The part of the form for a new VM that sets up its container. */

import { h } from "../../vendor/ui.js";
import { errorAt, TextField } from "../parts/fields.js";
import { Section } from "../parts/section.js";

export const CONTAINER = "/spec/container";

/** @import { Form, Source } from "./create_order.js" */

/**
 * @param {{form: Form, source: Source, fault: import("../core/api.js").ApiProblem | null,
 *   change: (changes: Partial<Form>) => void}} props
 */
export function ContainerFields({ form, source, fault, change }) {
  /**
   * @param {keyof import("./create_order.js").ContainerForm} name
   * @param {string} label
   * @param {{rows?: number, hint?: string, placeholder?: string}} more
   */
  const field = (name, label, more = { placeholder: "default" }) =>
    h(TextField, {
      key: name,
      label,
      value: form.container[name] ?? "",
      error: errorAt(fault, `${CONTAINER}/${name}`),
      onChange: (text) => change({ container: { ...form.container, [name]: text } }),
      ...more,
    });
  const volumes = source.container?.volumes.join(", ");
  const uncopied = source.kind === "vm" ? ` Those of ${source.name} are not copied.` : "";
  const details = ["entrypoint", "args", "user", "workdir", "stop_signal"];
  return [
    field("env", "Environment variables", {
      rows: 3,
      placeholder: "NAME=value",
      hint: `One per line. Values are stored encrypted and never shown again.${uncopied}`,
    }),
    field("mounts", "Mounts", {
      rows: 2,
      placeholder: "data:/var/lib/app",
      hint: `One DISK:PATH per line; add the disk under Disks. Other files are lost at every start.${volumes ? ` The image keeps data in ${volumes}.` : ""}`,
    }),
    h(
      Section,
      {
        key: "command",
        title: "Container command",
        about: "",
        error: errorAt(fault, ...details.map((name) => `${CONTAINER}/${name}`)),
      },
      field("entrypoint", "Entrypoint"),
      field("args", "Arguments", { rows: 3, hint: "One per line, without quotes." }),
      field("user", "User"),
      field("workdir", "Working directory"),
      field("stop_signal", "Stop signal"),
    ),
  ];
}
