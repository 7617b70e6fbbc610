/** The snapshots of a VM's disks: take, go back, delete. */

import { h, useState } from "../../../vendor/ui.js";
import { newKey, send } from "../../core/api.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { CheckField, errorAt, TextField } from "../../parts/fields.js";
import { notifyRequested } from "../../parts/notices.js";
import { ask, openDialog } from "../../parts/overlay.js";
import { Ago, Card, Empty, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { FormDialog } from "./form_dialog.js";

/** @import { SnapshotView, VmView } from "../../api" */

/** @param {{vm: VmView}} props */
export function SnapshotsTab({ vm }) {
  const { data, problem, reload } = useRead(`/vms/${vm.id}/snapshots`, [vm]);
  const not = vm.adoption
    ? "adopted VM: take snapshots with virsh on its node"
    : forbidden("vms:write");
  const take = h(
    Button,
    {
      look: "primary",
      icon: "plus",
      not: not || (vm.spec.disks.length ? "" : "the VM has no disks"),
      onClick: () => void openDialog((close) => h(TakeDialog, { vm, close })),
    },
    "Take snapshot",
  );
  if (!data) return problem ? h(ProblemBand, { problem, retry: reload }) : h(Loading, {});
  if (!data.items.length) {
    return h(
      Empty,
      { action: take },
      "No snapshots. A snapshot saves the state of all disks, so that you can revert to it later.",
    );
  }
  return h(
    Card,
    { title: "Snapshots", actions: take },
    h(
      Table,
      { wraps: true, titles: ["Name", "Taken", "Disks", "Consistency", ""], label: "Snapshots" },
      data.items
        .toReversed()
        .map((each) =>
          h(
            "tr",
            { key: each.id },
            h("th", { scope: "row" }, each.name),
            h("td", null, h(Ago, { at: each.created_at })),
            h("td", null, each.disks.join(", ")),
            h("td", null, each.quiesced ? "quiesced" : "crash-consistent"),
            h("td", { class: "row-actions" }, h(Actions, { vm, snapshot: each, not })),
          ),
        ),
    ),
  );
}

/** @param {{vm: VmView, snapshot: SnapshotView, not: string}} props */
function Actions({ vm, snapshot, not }) {
  const path = `/vms/${vm.id}/snapshots/${snapshot.id}`;
  const revert = () => void openDialog((close) => h(RevertDialog, { vm, snapshot, close }));
  const remove = () => {
    const key = newKey();
    ask({
      title: `Delete the snapshot ${snapshot.name}?`,
      text: "The current disk contents are not affected. You can no longer revert to this snapshot.",
      verb: "Delete",
      run: () => send("DELETE", path, undefined, { key }),
    });
  };
  return [
    h(
      Button,
      { key: "revert", not, label: `Revert to ${snapshot.name}`, onClick: revert },
      "Revert",
    ),
    h(
      Button,
      { key: "delete", look: "danger", not, label: `Delete ${snapshot.name}`, onClick: remove },
      "Delete",
    ),
  ];
}

/** @param {{vm: VmView, snapshot: SnapshotView, close: () => void}} props */
function RevertDialog({ vm, snapshot, close }) {
  const isStopped = vm.status.phase === "Stopped";
  const [starts, setStarts] = useState(false);
  const restart = starts || !isStopped;
  const path = `/vms/${vm.id}/snapshots/${snapshot.id}/actions/revert`;
  return h(FormDialog, {
    title: `Revert to ${snapshot.name}?`,
    verb: isStopped ? "Revert" : "Power off and revert",
    fields: [],
    close,
    run: async (key) => {
      await send("POST", path, restart ? { restart } : {}, { key });
      notifyRequested(`Revert of ${vm.name} to ${snapshot.name}`);
    },
    draw: () => [
      h(
        "p",
        { key: "loss" },
        `Data that ${vm.name} wrote after this snapshot is lost, unless a later snapshot ` +
          "contains it.",
      ),
      isStopped
        ? h(CheckField, {
            key: "start",
            label: "Start the VM afterwards",
            checked: starts,
            onChange: setStarts,
          })
        : h("p", { key: "restart" }, "The VM is powered off, reverted and started again."),
    ],
  });
}

/** A name that sorts by time. */
function timeName() {
  return `at-${new Date().toISOString().slice(0, 16).replace(/[T:]/g, "-")}`;
}

/** @param {{vm: VmView, close: () => void}} props */
function TakeDialog({ vm, close }) {
  const [name, setName] = useState(timeName);
  const [isQuiesced, setQuiesced] = useState(false);
  const order = { name, quiesced: isQuiesced };
  return h(FormDialog, {
    title: `Take a snapshot of ${vm.name}`,
    verb: "Create",
    fields: ["/name"],
    close,
    run: (key) => send("POST", `/vms/${vm.id}/snapshots`, order, { key }),
    draw: (problem) => [
      h(TextField, {
        key: "name",
        label: "Name",
        value: name,
        error: errorAt(problem, "/name"),
        autofocus: true,
        onChange: setName,
      }),
      h(CheckField, {
        key: "quiesced",
        label: "Require a file-system freeze",
        hint:
          "File systems are frozen whenever qemu-guest-agent responds. With this option, the " +
          "snapshot fails if they cannot be frozen.",
        checked: isQuiesced,
        onChange: setQuiesced,
      }),
    ],
  });
}
