/** The dialog that restores a backup, and says before what would happen. */

import { h, useRef, useState } from "../../../vendor/ui.js";
import { CopyLabels, labelOptions, lookOfNote } from "../../actions/copy_labels.js";
import { Candidates, usePlan } from "../../actions/plan.js";
import { ApiProblem, newKey, segment, send } from "../../core/api.js";
import { fullTime, sentence } from "../../core/format.js";
import { table } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import {
  CheckField,
  ChipsField,
  errorAt,
  otherFaults,
  SelectField,
  TextField,
} from "../../parts/fields.js";
import { choices } from "../../parts/form.js";
import { notifyRequested } from "../../parts/notices.js";
import { Dialog } from "../../parts/overlay.js";
import { Band, DialogCommand, ProblemBand } from "../../parts/page.js";

/** @import { BackupView } from "../../api" */

const FORM = "restore";
const FIELDS = ["/name", "/disk", "/attach_to", "/labels"];

/**
 * @typedef {{into: string, name: string, start: boolean, atOnce: boolean, keeps: boolean,
 *   disk: string, attach: string, groups: string[], link?: "down",
 *   labels?: import("../../actions/copy_labels.js").Edit}} Choice
 */

/** @param {{backup: BackupView, close: () => void}} props */
export function RestoreDialog({ backup, close }) {
  const [choice, setChoice] = useState(
    /** @type {Choice} */ ({
      into: "new-vm",
      name: `${backup.vm_name}-restored`.slice(-63),
      start: startsByDefault(backup, "new-vm"),
      atOnce: false,
      keeps: false,
      disk: backup.disks[0] ?? "",
      attach: "",
      groups: [],
    }),
  );
  const key = useRef(newKey());
  const [refused, setRefused] = useState(/** @type {ApiProblem | null} */ (null));
  const path = `/backups/${segment(backup.id)}/actions/restore`;
  const order = orderOf(choice);
  const answer = usePlan(path, order);
  const problem = refused ?? answer.problem;
  // The backup's labels are known from the first plan; until then they cannot be edited.
  const original = useRef(/** @type {Record<string, string> | undefined} */ (undefined));
  if (choice.into === "new-vm" && !answer.isOld && !answer.problem) {
    original.current ??= answer.plan?.vms[0]?.made_as?.labels;
  }
  const restore = async () => {
    try {
      await send("POST", path, order, { key: key.current });
      close();
      notifyRequested(`Restore of ${backup.vm_name}`);
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setRefused(error);
      key.current = newKey();
    }
  };
  /** @param {Partial<Choice>} change */
  const change = (change) => {
    setRefused(null);
    setChoice({ ...choice, ...change });
  };
  return h(
    Dialog,
    {
      title: `Restore ${backup.vm_name} as of ${fullTime(backup.at)}`,
      onClose: close,
      wide: true,
      actions: [
        h(DialogCommand, { text: commandOf(backup, choice) }),
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", type: "submit", form: FORM, onClick: restore }, "Restore"),
      ],
    },
    h(ProblemBand, { problem: otherFaults(problem, FIELDS) }),
    h(
      "form",
      { id: FORM, onSubmit: (/** @type {Event} */ event) => event.preventDefault() },
      h(SelectField, {
        label: "Restore",
        value: choice.into,
        options: waysOf(backup),
        onChange: (into) => change({ into, start: startsByDefault(backup, into), atOnce: false }),
      }),
      h(Details, { backup, choice, change, problem }),
      choice.into === "new-vm" &&
        original.current &&
        h(CopyLabels, {
          original: original.current,
          edit: choice.labels,
          problem,
          onChange: (labels) => change({ labels }),
        }),
    ),
    h(Preview, { answer }),
  );
}

/** A copy would run beside its original. @param {BackupView} backup @param {string} into */
function startsByDefault(backup, into) {
  return into !== "new-vm" || !backup.vm_exists;
}

/** @param {BackupView} backup */
function waysOf(backup) {
  return [
    { value: "new-vm", label: "as a new VM" },
    ...(backup.vm_exists
      ? [{ value: "same-vm", label: `overwrite ${backup.vm_name} (must be stopped)` }]
      : []),
    { value: "volume", label: "one disk, as a volume" },
  ];
}

/**
 * @param {{backup: BackupView, choice: Choice, change: (change: Partial<Choice>) => void,
 *   problem: ApiProblem | null}} props
 */
function Details({ backup, choice, change, problem }) {
  const { into, name, start, atOnce, keeps, disk, attach } = choice;
  const groups = choices("security-group");
  const vms =
    into === "volume"
      ? table("vm")
          .all()
          .filter((vm) => !vm.cloud)
      : [];
  return [
    into === "same-vm" &&
      h(
        "p",
        { key: "same", class: "quiet" },
        "The current disks are kept as a snapshot, for as long as those of a deleted VM.",
      ),
    into !== "same-vm" &&
      h(TextField, {
        key: "name",
        label: into === "volume" ? "Volume name" : "New VM name",
        value: name,
        error: errorAt(problem, "/name"),
        onChange: (name) => change({ name }),
      }),
    into === "volume" && [
      h(SelectField, {
        key: "disk",
        label: "Disk",
        value: disk,
        error: errorAt(problem, "/disk"),
        options: backup.disks.map((each) => ({ value: each, label: each })),
        onChange: (disk) => change({ disk }),
      }),
      h(SelectField, {
        key: "attach",
        label: "Attach to VM",
        hint: "To recover individual files.",
        value: attach,
        error: errorAt(problem, "/attach_to"),
        options: [
          { value: "", label: "no VM" },
          ...vms.map((each) => ({ value: each.name, label: each.name })),
        ],
        onChange: (attach) => change({ attach }),
      }),
    ],
    into !== "volume" &&
      h(CheckField, {
        key: "start",
        label: "Start the VM",
        hint:
          into === "new-vm"
            ? "A copy has the original's host name, keys and passwords."
            : undefined,
        checked: start,
        onChange: (start) => change({ start, atOnce: atOnce && start }),
      }),
    into !== "volume" &&
      h(CheckField, {
        key: "at-once",
        label: "Live restore (start immediately)",
        hint:
          "Disks are restored while the VM runs. The vault must stay online until the restore " +
          "completes.",
        checked: atOnce,
        onChange: (atOnce) => change({ atOnce, start: start || atOnce }),
      }),
    into !== "volume" &&
      h(CheckField, {
        key: "link",
        label: "Disconnect all NICs (link down)",
        checked: !!choice.link,
        onChange: (isDown) => change({ link: isDown ? "down" : undefined }),
      }),
    into === "new-vm" &&
      h(CheckField, {
        key: "keeps",
        label: "Keep the original MAC and IP addresses",
        hint: `Use this only if ${backup.vm_name} will never run again.`,
        checked: keeps,
        onChange: (keeps) => change({ keeps }),
      }),
    into === "new-vm" &&
      groups.length > 0 &&
      h(ChipsField, {
        key: "groups",
        label: "Security groups",
        hint: "If empty, as in the backup.",
        value: choice.groups,
        options: groups,
        onChange: (next) => change({ groups: next }),
      }),
  ];
}

/** What would happen, or why it cannot. @param {{answer: import("../../actions/plan.js").Answer}} props */
function Preview({ answer }) {
  const planned = answer.problem ? null : answer.plan?.vms[0];
  if (!planned) return null;
  const where = planned.target_name ?? planned.node_name;
  return h(
    "div",
    { class: answer.isOld ? "quiet" : "" },
    planned.reasons.length > 0 &&
      h(
        Band,
        { look: "bad" },
        "Cannot restore with these settings:",
        h(
          "ul",
          null,
          planned.reasons.map((each) => h("li", null, each.message)),
        ),
      ),
    !planned.reasons.length &&
      where &&
      h(Band, { look: "info" }, `The disks will be restored to ${where}.`),
    planned.notes.map((note) =>
      h(Band, { key: note, look: lookOfNote(planned, note) }, sentence(note)),
    ),
    planned.placement && h(Candidates, { placement: planned.placement }),
  );
}

/** @param {Choice} choice */
function orderOf({ into, name, start, atOnce, keeps, disk, attach, groups, labels, link }) {
  if (into === "volume") return { into, name, disk, attach_to: attach || null };
  const common = { into, start, at_once: atOnce, link };
  if (into === "same-vm") return common;
  const filter = groups.length ? { groups } : {};
  return { ...common, name, keep_addresses: keeps, labels: labels?.changes, ...filter };
}

/** @param {BackupView} backup @param {Choice} choice */
function commandOf(backup, choice) {
  const { into, name, start, atOnce, keeps, disk, attach, groups, labels } = choice;
  const link = choice.link && into !== "volume" ? " --link down" : "";
  const words = {
    "new-vm": [
      `--name ${name}${keeps ? " --keep-addresses" : ""}`,
      ...groups.map((group) => `--group ${group}`),
      ...labelOptions(labels),
    ].join(" "),
    "same-vm": `--over ${backup.vm_name}`,
    volume: `--volume ${name} --disk ${disk}${attach ? ` --attach ${attach}` : ""}`,
  };
  const power = atOnce ? " --at-once" : start ? "" : " --stopped";
  const what = words[/** @type {keyof typeof words} */ (into)];
  return `novacron backup restore ${backup.id} ${what}${link}${power}`;
}
