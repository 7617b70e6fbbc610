/** The dialogs that move a VM to a cloud, restore a backup there, and return to an original. */

import { h, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, newKey, send } from "../core/api.js";
import { duration, gib, quoted, sentence } from "../core/format.js";
import { cloudMoney } from "../core/money.js";
import { useRead } from "../core/read.js";
import { Button } from "../parts/button.js";
import {
  CheckField,
  ChipsField,
  errorAt,
  otherFaults,
  SelectField,
  TextField,
} from "../parts/fields.js";
import { choices } from "../parts/form.js";
import { notifyRequested } from "../parts/notices.js";
import { Dialog } from "../parts/overlay.js";
import { Band, Command, Facts, Loading, ProblemBand } from "../parts/page.js";
import { usePlan } from "./plan.js";

/** @import { Children } from "../../vendor/ui.js" */
/** @import { BackupView, CloudMovePlan, CloudReturnPlan, VmRow } from "../api" */

const FIELDS = ["/name", "/flavor", "/networks", "/target", "/allow_clear"];

/** @param {{vm?: VmRow, backup?: BackupView, close: () => void}} props with a VM or a backup */
export function CloudMoveDialog({ vm, backup, close }) {
  const [choice, setChoice] = useState({
    name: backup?.vm_name ?? "",
    cloud: "",
    flavor: "",
    networks: /** @type {string[]} */ ([]),
    target: "",
    allowsClear: false,
  });
  /** @param {Partial<typeof choice>} changes */
  const change = (changes) => setChoice({ ...choice, ...changes });
  const { data, problem: unlisted, reload } = useRead("/clouds", [], { query: { limit: 100 } });
  const cloud = data?.items.find(({ name }) => name === choice.cloud) ?? data?.items[0];
  const { name, flavor, networks, target, allowsClear } = choice;
  const order = {
    cloud: cloud?.name,
    name: name.trim() || undefined,
    flavor: flavor || undefined,
    networks: networks.length ? networks : undefined,
    target: target || undefined,
    allow_clear: allowsClear,
  };
  const path = backup
    ? `/backups/${backup.id}/actions/restore-to-cloud`
    : `/vms/${vm?.id}/actions/migrate-to-cloud`;
  const tenant = (backup ?? vm)?.tenant;
  /** @type {import("./plan.js").Answer<CloudMovePlan>} */
  const answer = usePlan(path, cloud ? order : null, undefined, tenant);
  const { problem } = answer;
  const command = [
    backup ? `backup restore ${backup.id}` : `vm migrate ${quoted(vm?.name ?? "")}`,
    order.name && `--name ${quoted(order.name)}`,
    `--cloud ${cloud?.name}`,
    flavor && `--flavor ${flavor}`,
    ...networks.map((network) => `--nic ${network}`),
    target && `--target ${target}`,
    allowsClear && "--allow-clear",
  ];
  const same = backup ? "as in the backup" : "as now";
  return h(
    PlannedDialog,
    {
      title: backup ? `Restore ${backup.vm_name} at a cloud` : `Move ${vm?.name} to a cloud`,
      verb: backup ? "Restore" : "Shut down and move",
      command,
      answer,
      submit: (key) => send("POST", path, order, { key, tenant }),
      close,
    },
    h(ProblemBand, {
      problem: unlisted ?? otherFaults(problem, FIELDS),
      retry: unlisted ? reload : undefined,
    }),
    data && !cloud && h(Band, { look: "warn" }, "No cloud is connected, or open to this tenant."),
    cloud && [
      backup &&
        h(TextField, {
          label: "New VM name",
          value: name,
          error: errorAt(problem, "/name"),
          onChange: (name) => change({ name }),
        }),
      h(SelectField, {
        label: "Cloud",
        value: cloud.name,
        options: (data?.items ?? []).map(({ name }) => ({ value: name, label: name })),
        onChange: (cloud) => change({ cloud, flavor: "", networks: [] }),
      }),
      h(SelectField, {
        label: "Flavor",
        value: flavor,
        error: errorAt(problem, "/flavor"),
        options: [{ value: "", label: same }, ...mapped(cloud.flavors)],
        onChange: (flavor) => change({ flavor }),
      }),
      h(ChipsField, {
        label: "Networks",
        hint: `If empty, ${same}.`,
        value: networks,
        error: errorAt(problem, "/networks"),
        options: mapped(cloud.networks),
        onChange: (networks) => change({ networks }),
      }),
      vm &&
        h(SelectField, {
          label: "Backup target to copy through",
          value: target,
          error: errorAt(problem, "/target"),
          options: choices("backup-target", "automatic"),
          onChange: (target) => change({ target }),
        }),
      (allowsClear || errorAt(problem, "/allow_clear")) &&
        h(CheckField, {
          label: "Send the data of encrypted disks to the provider in clear",
          checked: allowsClear,
          onChange: (allowsClear) => change({ allowsClear }),
        }),
      !problem && (answer.plan ? h(MovePlan, { plan: answer.plan }) : h(Loading, { rows: 4 })),
    ],
  );
}

/** @param {Record<string, string>} map */
function mapped(map) {
  return Object.keys(map).map((name) => ({ value: name, label: name }));
}

/** @param {{plan: CloudMovePlan}} props */
function MovePlan({ plan }) {
  const { running, stopped, currency } = plan.price;
  /** @param {string[]} texts */
  const lines = (texts) => texts.map((text) => h("div", null, `${sentence(text)}.`));
  return h(Facts, {
    facts: [
      ["New VM", `${plan.name}, a ${plan.type} at ${plan.cloud}`],
      ["Upload", `Up to ${gib(plan.size_gib)}, in about ${duration(plan.upload_s)}`],
      [
        "Per month",
        `${cloudMoney(running, currency)} running, ${cloudMoney(stopped, currency)} stopped`,
      ],
      ["Original", plan.original_name && `Stays here as ${plan.original_name}, stopped and held`],
      ["The guest", lines(plan.guest_changes)],
      ["Notes", lines(plan.notes)],
    ],
  });
}

/** @param {{vm: VmRow, close: () => void}} props `vm` is at the cloud, or is its original */
export function CloudReturnDialog({ vm, close }) {
  const [isOff, setOff] = useState(false);
  const path = `/vms/${vm.id}/actions/migrate-back`;
  const order = { confirm_off: isOff };
  /** @type {import("./plan.js").Answer<CloudReturnPlan>} */
  const answer = usePlan(path, order, undefined, vm.tenant);
  const { plan, problem } = answer;
  const power = plan?.starts ? "and started" : "and stays stopped";
  return h(
    PlannedDialog,
    {
      title: `Return ${vm.name} from its cloud`,
      verb: "Return without the newer data",
      command: [`vm migrate ${quoted(vm.name)} --back`, isOff && "--confirm-off"],
      answer,
      submit: (key) => send("POST", path, order, { key, tenant: vm.tenant }),
      close,
    },
    h(ProblemBand, { problem }),
    !problem && !plan && h(Loading, { rows: 3 }),
    !problem &&
      plan && [
        plan.notes.map((note) => h(Band, { look: "warn" }, `${sentence(note)}.`)),
        h("p", null, `The original is freed as ${plan.name}, ${power}.`),
      ],
    h(CheckField, {
      label: "I confirm that no instance of this VM is running",
      hint: "Only if the provider cannot show that. This action is audited.",
      checked: isOff,
      onChange: setOff,
    }),
  );
}

/**
 * A dialog whose request can be sent only while the plan for it is shown.
 * @param {{title: string, verb: string, command: (string | false | undefined)[],
 *   answer: import("./plan.js").Answer<unknown>, submit: (key: string) => Promise<unknown>,
 *   close: () => void, children?: Children}} props
 */
function PlannedDialog({ title, verb, command, answer, submit, close, children }) {
  const key = useRef(newKey());
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const run = async () => {
    try {
      await submit(key.current);
      close();
      notifyRequested(`"${title}"`);
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
      key.current = newKey();
    }
  };
  const isPlanned = answer.plan && !answer.problem && !answer.isOld;
  const not = isPlanned ? "" : "there is no plan for these settings";
  return h(
    Dialog,
    {
      title: `${title} (preview)`,
      onClose: close,
      wide: true,
      actions: [
        h(Command, { text: ["novacron", ...command].filter(Boolean).join(" ") }),
        h(Button, { onClick: close, autofocus: true }, "Cancel"),
        h(Button, { look: "primary", not, onClick: run }, verb),
      ],
    },
    h(ProblemBand, { problem }),
    children,
  );
}
