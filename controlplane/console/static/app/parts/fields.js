/** Form fields that show their error where it is, by the JSON pointer of the API's answer. */

import { h, useRef } from "../../vendor/ui.js";
import { Icon } from "./icon.js";

/** @import { Children, TargetedEvent } from "../../vendor/ui.js" */
/** @typedef {import("../core/api.js").ApiProblem} ApiProblem */
/**
 * @typedef {object} FieldProps
 * @property {string} label
 * @property {string} [hint]
 * @property {string} [error]
 * @property {Children} [children]
 */

/**
 * A label, a control and its error. @param {FieldProps} props */
export function Field({ label, hint, error, children }) {
  return h(
    "label",
    { class: `field ${error ? "wrong" : ""}` },
    h("span", { class: "field-name" }, label),
    children,
    error
      ? h("span", { class: "field-error", role: "alert" }, error)
      : hint && h("span", { class: "field-hint" }, hint),
  );
}

/**
 * Return the name and the description of a control: without them, hint and error would be parts of
 * its name.
 * @param {string} label
 * @param {string} [about]
 */
export function named(label, about) {
  return { "aria-label": label, "aria-description": about || undefined };
}

/**
 * Return a handler of events that hands on the value of its control.
 * @param {(value: string) => void} change
 */
export function withValue(change) {
  return (/** @type {TargetedEvent<HTMLInputElement | HTMLSelectElement>} */ event) =>
    change(event.currentTarget.value);
}

/**
 * @typedef {object} TextProps
 * @property {string} label
 * @property {string} value
 * @property {(value: string) => void} onChange
 * @property {string} [hint]
 * @property {string} [error]
 * @property {string} [type]
 * @property {string} [placeholder]
 * @property {boolean} [autofocus]
 * @property {number} [rows] makes it a text of several lines
 * @property {string} [autocomplete]
 * @property {string} [name]
 * @property {number | string} [min]
 * @property {number | string} [max]
 * @property {number | string} [step]
 * @property {boolean} [required]
 */

/** @param {TextProps} props */
export function TextField({ label, hint, error, value, onChange, rows, ...others }) {
  const control = h(rows ? "textarea" : "input", {
    ...others,
    rows,
    value,
    autocomplete: others.autocomplete ?? "off",
    spellcheck: false,
    ...named(label, error || hint),
    "aria-invalid": error ? "true" : undefined,
    onInput: withValue(onChange),
  });
  return h(Field, { label, hint, error }, control);
}

/** @typedef {{value: string, label: string}} Option */

/**
 * @param {{label: string, value: string, options: Option[], onChange: (value: string) => void,
 *   hint?: string, error?: string}} props
 */
export function SelectField({ label, hint, error, value, options, onChange }) {
  const control = h(
    "select",
    {
      value,
      ...named(label, error || hint),
      onChange: withValue(onChange),
    },
    options.map((each) =>
      h("option", { value: each.value, selected: each.value === value }, each.label),
    ),
  );
  return h(Field, { label, hint, error }, control);
}

/**
 * @param {{label: string, checked: boolean, onChange: (checked: boolean) => void, hint?: string}}
 *   props
 */
export function CheckField({ label, checked, onChange, hint }) {
  return h(
    "label",
    { class: "check" },
    h("input", {
      type: "checkbox",
      checked,
      onChange: (event) => onChange(event.currentTarget.checked),
    }),
    h("span", null, label, hint && h("small", null, hint)),
  );
}

/**
 * Several choices out of a list, each shown as a chip that can be taken away.
 * @param {{label: string, value: string[], options: Option[], hint?: string, error?: string,
 *   onChange: (value: string[]) => void}} props
 */
export function ChipsField({ label, hint, error, value, options, onChange }) {
  const left = options.filter((each) => !value.includes(each.value));
  const adds = useRef(/** @type {HTMLSelectElement | null} */ (null));
  /** @param {TargetedEvent<HTMLSelectElement>} event */
  const add = (event) => {
    onChange([...value, event.currentTarget.value]);
    event.currentTarget.value = "";
  };
  return h(
    "div",
    { class: `field ${error ? "wrong" : ""}`, role: "group", "aria-label": label },
    h("span", { class: "field-name" }, label),
    h(
      "div",
      { class: "chips" },
      value.map((each) =>
        h(
          "span",
          { class: "chip" },
          options.find((option) => option.value === each)?.label ?? each,
          h(
            "button",
            {
              type: "button",
              "aria-label": `Remove ${each}`,
              onClick: () => {
                onChange(value.filter((other) => other !== each));
                adds.current?.focus();
              },
            },
            h(Icon, { name: "cross" }),
          ),
        ),
      ),
      h(
        "select",
        { ref: adds, "aria-label": `Add: ${label}`, onChange: add, disabled: !left.length },
        h(
          "option",
          { value: "" },
          left.length ? "add…" : value.length ? "all selected" : "none yet",
        ),
        left.map((each) => h("option", { value: each.value }, each.label)),
      ),
    ),
    error
      ? h("span", { class: "field-error", role: "alert" }, error)
      : hint && h("span", { class: "field-hint" }, hint),
  );
}

/**
 * Return the message for a field, by the pointer in the API's answer.
 * @param {ApiProblem | null | undefined} problem
 * @param {...string} pointers a pointer also matches what is below it
 */
export function errorAt(problem, ...pointers) {
  const found = problem?.errors.filter((fault) =>
    pointers.some((each) => fault.pointer === each || fault.pointer.startsWith(`${each}/`)),
  );
  return found?.map((fault) => fault.message).join("; ") ?? "";
}

/**
 * Return a problem without the faults that are shown at fields; null if none is left.
 * @param {ApiProblem | null | undefined} problem
 * @param {string[]} shown pointers of the form's fields
 */
export function otherFaults(problem, shown) {
  if (!problem) return null;
  const left = problem.errors.filter(
    ({ pointer }) => !shown.some((each) => pointer === each || pointer.startsWith(`${each}/`)),
  );
  return problem.errors.length && !left.length ? null : problem;
}
