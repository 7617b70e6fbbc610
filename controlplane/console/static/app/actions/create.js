/** Creates VMs: one form, and beside it where the VM would go, as it is typed. */

import { h, useEffect, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, get, newKey, segment, send } from "../core/api.js";
import { counted } from "../core/format.js";
import { useKeys } from "../core/keys.js";
import { consoleTab, go } from "../core/router.js";
import { forbidden } from "../core/session.js";
import { tables } from "../core/store.js";
import { Button } from "../parts/button.js";
import {
  ChipsField,
  errorAt,
  Field,
  named,
  otherFaults,
  SelectField,
  TextField,
  withValue,
} from "../parts/fields.js";
import { choices, labelsOf } from "../parts/form.js";
import { networkChoices } from "../parts/networks.js";
import { notifyFailure } from "../parts/notices.js";
import { Dialog } from "../parts/overlay.js";
import { Loading, ProblemBand } from "../parts/page.js";
import {
  allSources,
  firstForm,
  formLike,
  isLoaded,
  remember,
  sizesFor,
  sourceOf,
  suggestedName,
  withDefaults,
} from "./create_choices.js";
import { COUNT_MAX, namesOf, orderOf, sourceOfVm } from "./create_order.js";
import { CreatePlan } from "./create_plan.js";
import { SECTION_POINTERS, Sections } from "./create_sections.js";
import { Catalog } from "./image_catalog.js";
import { usePlan } from "./plan.js";

/** @import { VmOrderInput } from "../api" */
/** @typedef {import("./create_order.js").Form} Form */
/** @typedef {import("./create_order.js").Source} Source */

const KINDS = /** @type {const} */ (["template", "image", "flavor", "network", "ssh-key"]);
const AT_ONCE = 6;
/** Where the form shows faults, by its fields. */
const POINTERS = {
  name: ["/name"],
  from: ["/template", "/spec/disks/0/source", "/spec/boot", "/spec/cdroms"],
  cloud: ["/cloud"],
  size: ["/flavor"],
  vcpus: ["/spec/vcpus"],
  memory: ["/spec/memory_mib"],
  keys: ["/spec/guest/ssh_keys"],
  networks: ["/spec/nics"],
};
const SHOWN = [...Object.values(POINTERS).flat(), ...SECTION_POINTERS];

/**
 * @param {{close: () => void, like?: {id: string, name: string}}} props `like` is a VM whose
 *   settings are taken over
 */
export function CreateDialog({ close, like }) {
  const [form, setForm] = useState(/** @type {Form | null} */ (null));
  const [vm, setVm] = useState(/** @type {Source | null} */ (null));
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const element = useRef(/** @type {HTMLFormElement | null} */ (null));
  const keys = useRef(/** @type {Map<string, string>} */ (new Map())).current;
  const isReady = KINDS.every((kind) => isLoaded(kind)) && (!like || vm !== null);

  useEffect(() => {
    if (!like) return;
    get(`/vms/${segment(like.id)}`).then((found) => setVm(sourceOfVm(found)), setProblem);
  }, []);
  // The first image can come while this is open.
  const hasSource = allSources().length > 0;
  useEffect(() => {
    if (isReady && !form?.from) setForm(vm ? formLike(vm) : firstForm());
  }, [isReady, hasSource]);
  useEffect(() => {
    element.current?.querySelector("input")?.select();
  }, [form !== null]);

  const source = sourceOf(form?.from ?? "", vm);
  const order =
    form && source.kind ? orderOf(withDefaults(form, source), source, labelsOf(form.labels)) : null;
  const shown = useRef("");
  shown.current = JSON.stringify(order);
  const answer = usePlan("/vms", order, problem);
  const count = Math.min(Math.max(1, Math.floor(Number(form?.count) || 1)), COUNT_MAX);
  const names = namesOf(order?.name ?? "", count);
  const found = atName(answer.problem ?? problem);
  // A fault stays in sight while it is corrected, but not that of another template.
  const fault = answer.isOld && errorAt(found, ...POINTERS.from) ? null : found;

  /** @param {boolean} opensScreen */
  const create = async (opensScreen) => {
    if (!order || !form || forbidden("vms:write")) return;
    // The same request keeps its key, so that it happens once; a corrected one is another.
    const text = JSON.stringify(order);
    const key = keys.get(text) ?? newKey();
    keys.set(text, key);
    // A plan that is made after the VM would say that its name is taken.
    answer.end();
    try {
      await send("POST", "/vms", order, { key });
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      // What was corrected while the answer was on its way is no fault any more.
      if (shown.current === text || !error.errors.length) setProblem(error);
      return;
    }
    remember(form, source, names.at(-1) ?? "");
    close();
    void createMore(order, names.slice(1), key);
    if (opensScreen) go(consoleTab({ name: names[0] }));
  };
  const latest = useRef(create);
  latest.current = create;
  useKeys([{ keys: "Ctrl+Enter", does: "Create", run: () => void latest.current(false) }]);

  /** @param {Partial<Form>} changes */
  const change = (changes) => {
    setProblem(null);
    setForm((before) => before && { ...before, ...changes });
  };
  const not = forbidden("vms:write") || (order ? "" : "select a source");
  const verb = count > 1 ? `Create ${count} VMs` : "Create";
  return h(
    Dialog,
    {
      title: like ? `Create a VM like ${like.name}` : "Create VM",
      onClose: close,
      wide: true,
      actions: [
        h("span", { class: "keys-hint quiet" }, h("kbd", null, "Ctrl Enter")),
        !form?.cloud && h(Button, { not, onClick: () => create(true) }, "Create and open console"),
        h(Button, { look: "primary", not, onClick: () => create(false) }, verb),
      ],
    },
    !form && !problem && h(Loading, { rows: 6 }),
    form && !form.from && h(NoSource, { close }),
    h(ProblemBand, { problem: otherFaults(fault, SHOWN) }),
    form?.from &&
      h(
        "form",
        {
          ref: element,
          class: "create",
          onSubmit: (/** @type {Event} */ event) => {
            event.preventDefault();
            void create(false);
          },
        },
        h(
          "div",
          null,
          h(Basics, { form: withDefaults(form, source), source, vm, fault, names, change }),
          h(Sections, { form, source, fault, change }),
          h("button", { type: "submit", hidden: true }),
        ),
        h(CreatePlan, { answer, order, names }),
      ),
  );
}

/** @param {{close: () => void}} props */
function NoSource({ close }) {
  const link = h(
    "a",
    { class: "button", href: "/library?tab=image", onClick: close },
    "Add your own image",
  );
  return h(
    "div",
    null,
    h("p", null, "To create a VM, add an image or a template first."),
    h(Catalog, { isOpen: true }),
    link,
  );
}

/**
 * @param {{form: Form, source: Source, vm: Source | null, fault: ApiProblem | null,
 *   names: string[], change: (changes: Partial<Form>) => void}} props
 */
function Basics({ form, source, vm, fault, names, change }) {
  const keys = form.keys ?? source.spec.guest?.ssh_keys ?? [];
  const networks = form.networks ?? (source.spec.nics ?? []).map((nic) => nic.network);
  const groups = choices("security-group");
  const clouds = choices("cloud").map(({ value }) => ({ value, label: `Cloud ${value}` }));
  const inherited = (source.spec.nics ?? [])
    .filter((nic) => nic.groups?.length)
    .map((nic) => `${nic.groups?.join(", ")} on ${nic.network}`);
  const nameFault = errorAt(fault, ...POINTERS.name);
  return [
    h(
      "div",
      { class: "name-row", key: "name" },
      h(TextField, {
        label: "Name",
        value: form.name,
        error: nameFault && !form.name.trim() ? "is required" : nameFault,
        hint: names.length > 1 ? `${names[0]} to ${names.at(-1)}` : "",
        onChange: (name) => change({ name }),
      }),
      h(TextField, {
        label: "Count",
        type: "number",
        min: 1,
        max: COUNT_MAX,
        value: form.count,
        onChange: (count) => change({ count }),
      }),
    ),
    h(From, {
      key: "from",
      value: form.from,
      vm,
      error: errorAt(fault, ...POINTERS.from),
      // What was chosen for another source may not fit this one.
      onChange: (from) =>
        change({ ...suggestedName(form, from), from, size: "", keys: null, networks: null }),
    }),
    h(Catalog, { key: "catalog", isOpen: false }),
    clouds.length > 0 &&
      h(SelectField, {
        key: "cloud",
        label: "Location",
        value: form.cloud,
        options: [{ value: "", label: "Own nodes" }, ...clouds],
        error: errorAt(fault, ...POINTERS.cloud),
        onChange: (cloud) => change({ cloud }),
      }),
    h(SelectField, {
      key: "size",
      label: "Size",
      value: form.size,
      options: sizesFor(source),
      error: errorAt(fault, ...POINTERS.size),
      onChange: (size) => change({ size }),
    }),
    form.size === "own" &&
      h(
        "div",
        { class: "form-row", key: "own" },
        h(TextField, {
          label: "vCPUs",
          type: "number",
          min: 1,
          value: form.vcpus,
          error: errorAt(fault, ...POINTERS.vcpus),
          onChange: (vcpus) => change({ vcpus }),
        }),
        h(TextField, {
          label: "Memory in GiB",
          type: "number",
          min: 0,
          value: form.memoryGib,
          // The API counts in MiB.
          error: errorAt(fault, ...POINTERS.memory).replace(/\d$/, "$& MiB"),
          onChange: (memoryGib) => change({ memoryGib }),
        }),
      ),
    !source.container &&
      h(ChipsField, {
        key: "keys",
        label: "SSH keys",
        value: keys,
        options: choices("ssh-key"),
        hint: keys.length
          ? ""
          : "Without a key, you can log in only with a password set in the image.",
        error: errorAt(fault, ...POINTERS.keys),
        onChange: (next) => change({ keys: next }),
      }),
    h(ChipsField, {
      key: "networks",
      label: "Networks",
      value: networks,
      options: networkChoices(),
      error: errorAt(fault, ...POINTERS.networks),
      onChange: (next) => change({ networks: next }),
    }),
    networks.length > 0 &&
      groups.length > 0 &&
      (!form.cloud || form.groups.length > 0) &&
      h(ChipsField, {
        key: "groups",
        label: "Security groups",
        value: form.groups,
        options: groups,
        hint: inherited.length
          ? `If empty, as in ${source.name}: ${inherited.join("; ")}.`
          : "If empty, overlay NICs get the group default, and other NICs are unfiltered.",
        onChange: (next) => change({ groups: next }),
      }),
  ];
}

/** @param {{value: string, vm: Source | null, error: string, onChange: (from: string) => void}} props */
function From({ value, vm, error, onChange }) {
  const images = tables.image.all().filter((each) => each.state === "ready" && !each.superseded);
  /** @type {[string, string, {name: string, description?: string}[]][]} */
  const groups = [
    ["vm", "Existing VM", vm ? [vm] : []],
    ["template", "Templates", tables.template.all()],
    ["image", "Images", images.filter((each) => each.format !== "iso")],
    ["cd", "Install from ISO", images.filter((each) => each.format === "iso")],
  ];
  const filled = groups.filter(([, , rows]) => rows.length);
  return h(
    Field,
    { label: "Source", error },
    h(
      "select",
      {
        value,
        ...named("Source", error),
        onChange: withValue(onChange),
      },
      filled.map(([kind, label, rows]) =>
        h(
          "optgroup",
          { label },
          rows.map((row) => {
            const own = `${kind}:${row.name}`;
            const about = kind === "template" && row.description ? `: ${row.description}` : "";
            return h("option", { value: own, selected: own === value }, `${row.name}${about}`);
          }),
        ),
      ),
    ),
  );
}

/**
 * Create further VMs while the page goes on; say in one notice which were refused.
 * @param {VmOrderInput} order
 * @param {string[]} names
 * @param {string} key
 */
async function createMore(order, names, key) {
  const left = [...names];
  /** @type {{message: string}[]} */
  const refused = [];
  const work = async () => {
    for (let name = left.shift(); name; name = left.shift()) {
      try {
        await send("POST", "/vms", { ...order, name }, { key: `${key}-${name}` });
      } catch (error) {
        refused.push({ message: `${name}: ${error instanceof Error ? error.message : error}` });
      }
    }
  };
  await Promise.all(Array.from({ length: AT_ONCE }, work));
  if (!refused.length) return;
  const message = `${counted(refused.length, "VM")} of ${names.length + 1} could not be created`;
  notifyFailure(`Create ${order.name} and more`, { message, errors: refused });
}

/**
 * Return a problem with the refusal of a taken name at its field.
 * @param {ApiProblem | null} problem
 */
function atName(problem) {
  if (problem?.code !== "name_taken" || problem.errors.length) return problem;
  const errors = [{ pointer: "/name", code: problem.code, message: problem.message }];
  return Object.assign(new ApiProblem({}), problem, { message: problem.message, errors });
}
