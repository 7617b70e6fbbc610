/** Creates an image or a template from a VM, and first shows what new VMs would share with it. */

import { h, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, newKey, send } from "../core/api.js";
import { gib, quoted, sentence } from "../core/format.js";
import { useRead } from "../core/read.js";
import { tables } from "../core/store.js";
import { isEnded } from "../core/stream.js";
import { Button } from "../parts/button.js";
import { CheckField, errorAt, otherFaults, SelectField, TextField } from "../parts/fields.js";
import { notifyFailure, notifyRequested } from "../parts/notices.js";
import { Dialog } from "../parts/overlay.js";
import { Band, DialogCommand, ProblemBand } from "../parts/page.js";
import { usePlan } from "./plan.js";

/** @import { CapturePlan, OperationView, VmRow } from "../api" */
/**
 * @typedef {{name: string, disk?: string, clean?: boolean, replace?: boolean,
 *   share_identity?: boolean, allow_clear?: boolean}} Order
 */

const FORM = "capture";
const SHARE = "--share-identity";
const CLEAR = "--allow-clear";
/** The checkboxes, by the CLI's options, which the API's messages name. */
const LABELS = {
  "--clean": "Clean the guest's identity",
  "--replace": "Replace if the name is taken",
  [SHARE]: "Share the identity with other tenants",
  [CLEAR]: "Store the data of encrypted disks in clear",
};

/** @param {{vm: VmRow, kind: "image" | "template", close: () => void}} props */
export function CaptureDialog({ vm, kind, close }) {
  const [order, setOrder] = useState(/** @type {Order} */ ({ name: vm.name }));
  const [refused, setRefused] = useState(/** @type {ApiProblem | null} */ (null));
  const key = useRef(newKey());
  const path = `/vms/${vm.id}/actions/create-${kind}`;
  /** @type {import("./plan.js").Answer<CapturePlan>} */
  const answer = usePlan(path, order);
  const problem = withLabels(refused ?? answer.problem);
  const not = errorAt(problem, "/allow_clear") && `confirm “${LABELS[CLEAR]}” first`;
  const plan = problem ? null : answer.plan;
  const create = async () => {
    try {
      answer.end();
      const started = await send("POST", path, order, { key: key.current });
      const { id } = /** @type {OperationView} */ (started);
      close();
      notifyRequested(`${sentence(kind)} ${order.name}`);
      reportFailure(id, `Create ${kind} ${order.name} from ${vm.name}`);
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setRefused(error);
      key.current = newKey();
    }
  };
  /** A confirmation ends with the next change. @param {Partial<Order>} part */
  const change = (part) => {
    setRefused(null);
    setOrder({ ...order, share_identity: undefined, ...part });
  };
  return h(
    Dialog,
    {
      title: `Create ${kind} from ${vm.name}`,
      onClose: close,
      actions: [
        h(DialogCommand, { text: commandOf(vm, kind, order) }),
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", type: "submit", form: FORM, not, onClick: create }, "Create"),
      ],
    },
    h(ProblemBand, { problem: otherFaults(problem, ["/name", "/disk", "/allow_clear"]) }),
    h(Fields, { vm, kind, order, change, problem }),
    plan && kind === "template" && h("p", null, `New images: ${plan.images.join(", ")}.`),
    plan?.notes.map((note) => h(Band, { key: note, look: "warn" }, sentence(labelled(note)))),
  );
}

/**
 * Show a notice if a capture fails: it then deletes its images, so no page would show it.
 * @param {string} id of the operation
 * @param {string} about
 */
function reportFailure(id, about) {
  const stop = tables.operation.version.subscribe(() => {
    const operation = tables.operation.rows.get(id)?.peek();
    if (!operation || !isEnded(operation)) return;
    queueMicrotask(() => stop());
    const { state, error } = operation;
    if (state !== "failed" || !error) return;
    notifyFailure(about, { message: labelled(error.detail || error.title), code: error.code });
  });
}

/**
 * @param {{vm: VmRow, kind: string, order: Order, change: (part: Partial<Order>) => void,
 *   problem: ApiProblem | null}} props
 */
function Fields({ vm, kind, order, change, problem }) {
  const disks = useRead(`/vms/${vm.id}`).data?.spec.disks ?? [];
  return h(
    "form",
    { id: FORM, onSubmit: (/** @type {Event} */ event) => event.preventDefault() },
    h(TextField, {
      label: `${sentence(kind)} name`,
      value: order.name,
      autofocus: true,
      error: errorAt(problem, "/name"),
      onChange: (name) => change({ name }),
    }),
    kind === "image" &&
      disks.length > 1 &&
      h(SelectField, {
        label: "Disk",
        value: order.disk ?? disks[0]?.name ?? "",
        error: errorAt(problem, "/disk"),
        options: disks.map(({ name, size_gib }) => ({
          value: name,
          label: `${name} (${gib(size_gib)})`,
        })),
        onChange: (disk) => change({ disk }),
      }),
    h(CheckField, {
      label: LABELS["--clean"],
      hint: "Needs cloud-init, in a temporary clone. The VM itself does not change.",
      checked: !!order.clean,
      onChange: (clean) => change({ clean }),
    }),
    h(CheckField, {
      label: LABELS["--replace"],
      hint: "Existing VMs keep their build.",
      checked: !!order.replace,
      onChange: (replace) => change({ replace }),
    }),
    (order.share_identity !== undefined || problem?.message.includes(LABELS[SHARE])) &&
      h(CheckField, {
        label: LABELS[SHARE],
        checked: !!order.share_identity,
        onChange: (share_identity) => change({ share_identity }),
      }),
    (order.allow_clear !== undefined || errorAt(problem, "/allow_clear")) &&
      h(CheckField, {
        label: LABELS[CLEAR],
        hint: "Images are not encrypted, and stay readable after the tenant's key is destroyed.",
        checked: !!order.allow_clear,
        onChange: (allow_clear) => change({ allow_clear }),
      }),
  );
}

/** Replace the CLI's options in a text with their labels. @param {string} text */
function labelled(text) {
  return Object.entries(LABELS).reduce(
    (result, [option, label]) => result.replaceAll(option, `“${label}”`),
    text,
  );
}

/** @param {ApiProblem | null} problem */
function withLabels(problem) {
  if (!problem) return null;
  const detail = labelled(problem.message);
  return new ApiProblem({ ...problem, detail, request_id: problem.requestId });
}

/** @param {VmRow} vm @param {string} kind @param {Order} order */
function commandOf(vm, kind, { name, disk, clean, replace, share_identity, allow_clear }) {
  const options = [
    disk && `--disk ${disk}`,
    clean && "--clean",
    replace && "--replace",
    share_identity && SHARE,
    allow_clear && CLEAR,
  ];
  const start = `novacron ${kind} create ${quoted(name)} --from-vm ${quoted(vm.name)}`;
  return [start, ...options].filter(Boolean).join(" ");
}
