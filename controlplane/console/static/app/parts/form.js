/** A dialog with a form that is described by a list of fields, for everything that is simple to make. */

import { h, useState } from "../../vendor/ui.js";
import { ApiProblem, newKey } from "../core/api.js";
import { table } from "../core/store.js";
import { Button } from "./button.js";
import { CheckField, ChipsField, errorAt, otherFaults, SelectField, TextField } from "./fields.js";
import { ask, Dialog, openDialog } from "./overlay.js";
import { Command, ProblemBand } from "./page.js";

/** @import { Children } from "../../vendor/ui.js" */
/** @typedef {import("./fields.js").Option} Option */
/** What is in a form, by the names of its fields. @typedef {Record<string, any>} Values */
/**
 * @typedef {object} FormField
 * @property {string} name the key of its value
 * @property {string} label
 * @property {"text" | "number" | "lines" | "check" | "choice" | "chips" | "password"
 *   | "datetime-local"} [type]
 * @property {string} [hint]
 * @property {string | string[]} [pointer] of its faults in an answer; by default its name
 * @property {string[]} [codes] of problems that are about this field, but have no pointer
 * @property {Option[] | (() => Option[])} [options] a function reads them again when its tables
 *   change
 * @property {(values: Values) => boolean} [when] whether it is shown
 * @property {boolean} [required]
 */
/**
 * @template Answer
 * @typedef {object} Form
 * @property {string} title
 * @property {string} verb
 * @property {FormField[]} fields
 * @property {Values} [values] those to begin with
 * @property {Children} [text] what people should know first
 * @property {(values: Values) => Children} [note] shown below the fields
 * @property {(values: Values) => string} [command] that does the same
 * @property {(values: Values) => Promise<{title: string, text: Children, verb: string} | null>}
 *   [confirm] returns a question to ask before sending; the form stays open below it
 * @property {(values: Values, key: string) => Promise<Answer>} send
 * @property {(answer: Answer) => void} [after]
 */

const BY_NAME = new Intl.Collator("en", { numeric: true });

/** @template Answer @param {Form<Answer>} form */
export function openForm(form) {
  openDialog((close) => h(/** @type {typeof FormDialog<Answer>} */ (FormDialog), { form, close }));
}

/** @template Answer @param {{form: Form<Answer>, close: () => void}} props */
function FormDialog({ form, close }) {
  const [values, setValues] = useState(() => ({ ...form.values }));
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const [key, setKey] = useState(newKey);
  const fields = form.fields.filter((field) => field.when?.(values) ?? true);
  const pointers = fields.flatMap((field) => pointersOf(field));
  const send = async () => {
    const missing = fields.filter(
      (field) => field.required && !`${values[field.name] ?? ""}`.trim(),
    );
    if (missing.length) {
      const errors = missing.map((field) => ({
        pointer: pointersOf(field)[0] ?? "",
        code: "missing",
        message: "is required",
      }));
      setProblem(new ApiProblem({ title: "required fields are empty", errors }));
      return;
    }
    await showingProblems(async () => {
      const question = await form.confirm?.(values);
      if (!question) return submit();
      setProblem(null);
      ask({ ...question, run: () => showingProblems(submit) });
    });
  };
  const submit = async () => {
    const answer = await form.send(values, key);
    close();
    form.after?.(answer);
  };
  /** @param {() => Promise<void>} request */
  const showingProblems = async (request) => {
    try {
      await request();
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(atField(error, fields));
      // What is sent next is another request.
      setKey(newKey());
    }
  };
  return h(
    Dialog,
    {
      title: form.title,
      onClose: close,
      actions: [
        form.command && h(Command, { text: form.command(values) }),
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", onClick: send }, form.verb),
      ],
    },
    h(ProblemBand, { problem: otherFaults(problem, pointers) }),
    form.text && h("p", null, form.text),
    h(
      "form",
      {
        onSubmit: (/** @type {Event} */ event) => {
          event.preventDefault();
          void send();
        },
      },
      fields.map((field, index) =>
        h(FieldOf, {
          key: field.name,
          field,
          isFirst: index === 0,
          value: values[field.name],
          error: errorAt(problem, ...pointersOf(field)),
          onChange: (value) => setValues({ ...values, [field.name]: value }),
        }),
      ),
      // Without it Enter does not send a form of several fields.
      h("button", { type: "submit", hidden: true }),
    ),
    form.note?.(values),
  );
}

/**
 * Return a problem as a fault of the field that has its code, or else as it is.
 * @param {ApiProblem} problem
 * @param {FormField[]} fields
 */
function atField(problem, fields) {
  const { code, message } = problem;
  const field = fields.find((each) => each.codes?.includes(code));
  if (!field) return problem;
  return new ApiProblem({ code, errors: [{ pointer: pointersOf(field)[0] ?? "", code, message }] });
}

/** @param {FormField} field */
function pointersOf(field) {
  return [field.pointer ?? `/${field.name}`].flat();
}

/** @param {{field: FormField, value: Values[string], error: string, isFirst: boolean,
 *   onChange: (value: Values[string]) => void}} props */
function FieldOf({ field, value, error, isFirst, onChange }) {
  const { label, hint, type = "text" } = field;
  const options = typeof field.options === "function" ? field.options() : (field.options ?? []);
  if (type === "check") return h(CheckField, { label, hint, checked: !!value, onChange });
  if (type === "choice") {
    return h(SelectField, { label, hint, error, options, value: value ?? "", onChange });
  }
  if (type === "chips") {
    return h(ChipsField, { label, hint, error, options, value: value ?? [], onChange });
  }
  return h(TextField, {
    label,
    hint,
    error,
    value: value ?? "",
    onChange,
    autofocus: isFirst,
    rows: type === "lines" ? 4 : undefined,
    type: type === "lines" ? undefined : type,
    min: type === "number" ? 0 : undefined,
    step: type === "number" ? "any" : undefined,
    autocomplete: type === "password" ? "new-password" : "off",
  });
}

/**
 * Return the names of a table's objects, to choose from.
 * @param {Exclude<import("../core/store.js").Kind, "operation" | "alert">} kind
 * @param {string} [none] the first choice, for nothing
 * @returns {Option[]}
 */
export function choices(kind, none) {
  const options = table(kind)
    .all()
    .map(({ name }) => ({ value: name, label: name }))
    .sort((one, other) => BY_NAME.compare(one.label, other.label));
  return none === undefined ? options : [{ value: "", label: none }, ...options];
}

/** Return a number, or undefined for an empty field. @param {unknown} text */
export function numberOf(text) {
  return `${text ?? ""}`.trim() === "" ? undefined : Number(text);
}

/** Return a time of day as the API takes it: 7:00 becomes 07:00. @param {string} text */
export function timeOf(text) {
  return text.trim().replace(/^\d:/, "0$&");
}

/** Return labels out of lines or words such as tier=gold. @param {string | undefined} text */
export function labelsOf(text) {
  const words = (text ?? "").split(/[\s,]+/).filter(Boolean);
  return Object.fromEntries(
    words.map((word) => {
      const [key = "", ...value] = word.split("=");
      return [key, value.join("=")];
    }),
  );
}
