/** The fields of a VM's expiry, for the forms that create and edit a VM. */

import { h } from "../../vendor/ui.js";
import { errorAt, TextField } from "./fields.js";

/** @typedef {{until: string, keepDays: string}} ExpiryValues */

export const EXPIRY_POINTER = "/expiry";

/**
 * @param {{values: ExpiryValues, problem: import("../core/api.js").ApiProblem | null,
 *   onChange: (changes: Partial<ExpiryValues>) => void}} props
 */
export function ExpiryFields({ values, problem, onChange }) {
  const keepError = errorAt(problem, "/expiry/keep_s");
  const error = errorAt(problem, "/expiry/until") || (keepError ? "" : errorAt(problem, "/expiry"));
  return [
    h(TextField, {
      key: "until",
      label: "Shut down at",
      type: "datetime-local",
      hint: "In your local time.",
      value: values.until,
      error,
      onChange: (until) => onChange({ until }),
    }),
    h(TextField, {
      key: "keep",
      label: "Days until deletion",
      type: "number",
      min: 0,
      step: "any",
      placeholder: "7",
      hint: "The expired VM is then deleted with its disks, unless it is protected or started again.",
      value: values.keepDays,
      error: keepError,
      onChange: (keepDays) => onChange({ keepDays }),
    }),
  ];
}
