/** Moves a VM to another node: the best one is chosen already. */

import { h, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, newKey, send } from "../core/api.js";
import { useKeys } from "../core/keys.js";
import { forbidden } from "../core/session.js";
import { Button } from "../parts/button.js";
import { otherFaults } from "../parts/fields.js";
import { Dialog } from "../parts/overlay.js";
import { Band, DialogCommand, Loading, ProblemBand } from "../parts/page.js";
import { BusyOptions, busyFields, busyFlags } from "./busy_options.js";
import { CopyOptions, copyFields, copyFlags } from "./copy_options.js";
import { Candidates, usePlan } from "./plan.js";

/** @import { PlannedVm, VmRow } from "../api" */

/** @param {{vm: VmRow, close: () => void}} props */
export function MigrateDialog({ vm, close }) {
  // Null leaves the choice to the cluster, which chooses again if the best node fills up meanwhile.
  const [picked, setPicked] = useState(/** @type {{node: string, name: string} | null} */ (null));
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const key = useRef({ for: "", key: "" }).current;
  const path = `/vms/${vm.id}/actions/migrate`;
  const [choice, setChoice] = useState(/** @type {import("./copy_options.js").CopyChoice} */ ({}));
  const [busy, setBusy] = useState(/** @type {import("./busy_options.js").BusyChoice} */ ({}));
  const place = { destination: picked?.node, ...copyFields(choice) };
  const order = { ...place, ...busyFields(busy) };
  // The plan does not depend on the options for busy guests.
  const answer = usePlan(path, place);
  // The plan for one destination has only that node's answer.
  const all = useRef(/** @type {PlannedVm | null} */ (null));
  const planned = answer.plan?.vms[0];
  if (planned && !picked && !answer.isOld) all.current = planned;
  const first = all.current;
  const target = picked?.name ?? first?.target_name;
  const reasons = answer.isOld ? [] : (planned?.reasons ?? []);

  const move = async () => {
    const text = JSON.stringify(order);
    if (key.for !== text) Object.assign(key, { for: text, key: newKey() });
    try {
      await send("POST", path, order, { key: key.key });
      close();
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
    }
  };
  const hasTarget = !!(picked ?? first?.target);
  const not =
    forbidden("vms:write") ||
    (first && !hasTarget ? "no other node can run this VM now" : "") ||
    (reasons.length ? "migration is blocked: see above" : "");
  const latest = useRef(move);
  latest.current = move;
  useKeys([{ keys: "Ctrl+Enter", does: "Migrate", run: () => void latest.current() }]);
  const options = [picked && `--to ${picked.name}`, ...copyFlags(choice), ...busyFlags(busy)];
  const command = ["novacron vm migrate", vm.name, ...options].filter(Boolean).join(" ");
  const isCopied = vm.phase === "Stopped" && !!first?.copy_gib;
  const shown = problem ?? answer.problem;
  return h(
    Dialog,
    {
      title: `Migrate ${vm.name}${vm.node_name ? ` from ${vm.node_name}` : ""}`,
      isOwned: true,
      onClose: close,
      actions: [
        h(DialogCommand, { text: command }),
        h(Button, { onClick: close }, "Cancel"),
        h(
          Button,
          { look: "primary", autofocus: true, not, onClick: move },
          target ? `Migrate to ${target}` : "Migrate",
        ),
      ],
    },
    h(ProblemBand, { problem: isCopied ? otherFaults(shown, ["/mib_per_s"]) : shown }),
    !first && !answer.problem && h(Loading, { rows: 3 }),
    reasons.length > 0 &&
      h(
        Band,
        { look: "bad" },
        hasTarget ? `Cannot migrate to ${target}:` : "The VM cannot be migrated now:",
        h(
          "ul",
          null,
          reasons.map((each) => h("li", null, each.message)),
        ),
      ),
    !reasons.length &&
      (planned?.notes ?? []).map((each) => h(Band, { key: each, look: "warn" }, each)),
    first?.placement &&
      h(Candidates, {
        placement: first.placement,
        picked: picked?.node ?? first.target,
        hidden: first.node,
        onPick: (each) => {
          setProblem(null);
          setPicked(each.node === first.target ? null : { node: each.node, name: each.node_name });
        },
      }),
    hasTarget &&
      h(
        "p",
        { class: "quiet" },
        vm.phase === "Stopped"
          ? "Offline migration: the source files are deleted only after the copy is complete."
          : "Live migration: the VM keeps running and pauses briefly at switchover.",
      ),
    hasTarget &&
      vm.phase !== "Stopped" &&
      h(BusyOptions, {
        choice: busy,
        problem: shown,
        change: (next) => {
          setProblem(null);
          setBusy(next);
        },
      }),
    isCopied &&
      h(CopyOptions, {
        choice,
        problem: shown,
        change: (change) => {
          setProblem(null);
          setChoice({ ...choice, ...change });
        },
      }),
  );
}
