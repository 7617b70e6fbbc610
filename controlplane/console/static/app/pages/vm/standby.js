/** The standby of a VM: its copies on another node, a start from one, and what that left behind. */

import { h } from "../../../vendor/ui.js";
import { usePlan } from "../../actions/plan.js";
import { newKey, segment, send } from "../../core/api.js";
import { slowNow } from "../../core/clock.js";
import { bytes, duration, sentence, time } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { vmPath } from "../../core/router.js";
import { forbidden, may } from "../../core/session.js";
import { table } from "../../core/store.js";
import { events } from "../../core/stream.js";
import { Button } from "../../parts/button.js";
import { listing } from "../../parts/listing.js";
import { ask } from "../../parts/overlay.js";
import { Ago, Band, Card, Empty, Facts, Loading, ProblemBand } from "../../parts/page.js";
import { addStandby, changeStandby } from "../standbys/form.js";
import { CopyState } from "../standbys/words.js";
import { AfterLoss } from "./node_loss.js";

/** @import { SalvagedVolumeView, StandbyCopyView, StandbyStart } from "../../api" */
/** @import { StandbyVmView, VmRow, VmView } from "../../api" */

/** After a day, the lost minutes are news only while their volumes are there. */
const NEWS_MS = 86_400_000;

/** @param {{vm: VmView}} props */
export function StandbyTab({ vm }) {
  // A new copy is no event.
  const answer = useRead(`/vms/${vm.id}/standby`, [vm, events.value[0]?.id, slowNow.value]);
  const { data, problem, reload } = answer;
  if (!data) return problem ? h(ProblemBand, { problem, retry: reload }) : h(Loading, { rows: 3 });
  const start = vm.status.standby_start;
  return [
    data.standby
      ? h(Standby, { key: "standby", vm, seen: data.standby })
      : h(None, { key: "none", vm }),
    data.copies.length > 0 &&
      h(
        Card,
        { key: "copies", title: "Standby copies" },
        listing({
          answer: { ...answer, data: { items: data.copies.toReversed() } },
          label: "Copies",
          head: ["As of", "Node", "Lag", "Transferred", ""],
          empty: null,
          row: (copy) => rowOf(vm, copy),
        }),
      ),
    start &&
      h(
        Card,
        { key: "start", title: "Last failover" },
        h("p", null, `${time(start.at)}: ${missingOf(start)}.`),
        data.salvaged.length > 0 && h(Salvaged, { volumes: data.salvaged }),
      ),
  ];
}

/** @param {{vm: VmView}} props */
function None({ vm }) {
  const add = h(
    Button,
    { look: "primary", not: forbidden("standbys:write"), onClick: () => addStandby(vm) },
    "Add replication job",
  );
  return h(
    Empty,
    { action: add },
    "This VM is not replicated. Add a job to copy its disks to another node.",
  );
}

/** @param {{vm: VmView, seen: StandbyVmView}} props */
function Standby({ vm, seen }) {
  const standby = table("standby").find(seen.standby);
  const not = forbidden("standbys:write");
  const change = standby && h(Button, { not, onClick: () => changeStandby(standby) }, "Edit…");
  return h(
    Card,
    { title: `Replication job ${seen.standby_name}`, actions: change },
    h(Facts, {
      facts: [
        ["State", h(CopyState, { state: seen.state })],
        ["Details", sentence(seen.detail)],
        ["Interval", duration(seen.every_s)],
        ["Target node", seen.node_name],
        ["On node failure", h(AfterLoss, { vm })],
      ],
    }),
  );
}

/** @param {VmView} vm @param {StandbyCopyView} copy */
function rowOf(vm, copy) {
  const not = forbidden("vms:write") || whyNoStart(vm, copy);
  const label = `Start from copy of ${time(copy.at)}`;
  const sent = `${bytes(copy.sent_bytes)} in ${duration(copy.took_s)}`;
  return [
    [time(copy.at), h("span", { class: "quiet" }, " · ", h(Ago, { at: copy.at }))],
    copy.node_name,
    copy.missing_s ? duration(copy.missing_s) : "none",
    copy.why_whole ? `${sent}; full copy: ${copy.why_whole}` : sent,
    h(
      "span",
      { class: "buttons" },
      h(Button, { not, label, onClick: () => startFrom(vm, copy) }, "Start from copy…"),
    ),
  ];
}

/** @param {VmView} vm @param {StandbyCopyView} copy */
function whyNoStart({ spec, status }, copy) {
  if (copy.node_name === status.node_name) return "this copy is on the VM's current node";
  if (status.node_off_since) return "";
  if (status.node_silent_since) return "the VM's node is not confirmed off";
  return spec.power === "stopped" ? "" : "the VM must be stopped, or its node confirmed off";
}

/** What a start does to the disks, and why it would fail. @param {{vm: VmView, copy: string}} props */
function StartPlan({ vm, copy }) {
  const { plan, problem } = usePlan(`/vms/${vm.id}/actions/start-from-standby`, { copy });
  const planned = plan?.vms[0];
  if (!planned) return problem ? h(ProblemBand, { problem }) : h(Loading, { rows: 1 });
  return [
    planned.reasons.map((reason) => h(Band, { look: "bad" }, sentence(reason.message))),
    // The dialog has the first note, on the missing time, already.
    planned.notes?.slice(1).map((note) => h(Band, { look: "warn" }, sentence(note))),
  ];
}

/** @param {VmView} vm @param {StandbyCopyView} copy */
function startFrom(vm, copy) {
  const key = newKey();
  const loss = copy.missing_s
    ? `Data written in the ${duration(copy.missing_s)} after ${time(copy.at)} will be missing.`
    : "No data will be missing: the VM has not run since this copy.";
  ask({
    title: `Start ${vm.name} on ${copy.node_name} from a standby copy?`,
    text: [
      h("p", null, h("strong", null, loss)),
      h(
        "p",
        null,
        `Snapshots are not transferred. The old disks on ${vm.status.node_name} are kept as ` +
          "protected volumes.",
      ),
      h(StartPlan, { vm, copy: copy.id }),
    ],
    verb: "Start from copy",
    run: () => send("POST", `/vms/${vm.id}/actions/start-from-standby`, { copy: copy.id }, { key }),
  });
}

/** @param {{volumes: readonly SalvagedVolumeView[]}} props */
function Salvaged({ volumes }) {
  return [
    h(
      "p",
      null,
      "The old disks are kept as volumes. The VM cannot migrate back to their node until you " +
        "delete them.",
    ),
    h(
      "ul",
      { "aria-label": "Salvaged volumes" },
      volumes.map((each) =>
        h(
          "li",
          { key: each.id },
          h("a", { href: `/storage?tab=volume&q=${segment(each.name)}` }, each.name),
          `: disk ${each.disk}, on ${each.node_name ?? "a node"}`,
          each.waits && ", which is still offline",
        ),
      ),
    ),
  ];
}

/** @param {StandbyStart} start */
function missingOf({ missing_from: from, missing_until: until }) {
  const seconds = (Date.parse(until) - Date.parse(from)) / 1000;
  if (seconds <= 0) return "no data is missing";
  return `data written from ${time(from)} to ${time(until)} (${duration(seconds)}) is missing`;
}

/**
 * Says above all tabs that a VM can start from a copy, or has lost minutes by that.
 * @param {{row: VmRow, vm: VmView}} props
 */
export function StandbyNotes({ row, vm }) {
  const lacksDisk = vm.status.fault?.code === "disk_missing";
  const isAsked = (row.node_off_since !== null || lacksDisk) && may("standbys:read");
  const { data } = useRead(isAsked ? `/vms/${vm.id}/standby` : null, [row]);
  const newest = data?.copies.findLast((copy) => copy.node_name !== vm.status.node_name);
  const isRefused = data?.standby?.state === "cannot_start";
  const when = row.node_off_since === null ? "Once stopped, the VM" : "The VM";
  const start = vm.status.standby_start;
  const isNews =
    start && (vm.status.salvaged.length > 0 || slowNow.value - Date.parse(start.at) < NEWS_MS);
  /** @param {string} text */
  const link = (text) =>
    h("a", { class: "button plain", href: `${vmPath(row)}?tab=standby` }, text);
  return [
    newest &&
      h(
        Band,
        { key: "copy", look: "info", actions: link("Show standby copies") },
        isRefused
          ? `The VM has a standby copy from ${time(newest.at)}, but ${data.standby?.detail}.`
          : `${when} can start on ${newest.node_name} from its copy of ${time(newest.at)}.`,
      ),
    isNews &&
      h(
        Band,
        { key: "start", look: "warn", actions: link("Show old disks") },
        `The VM was started from a standby copy: ${missingOf(start)}.`,
      ),
  ];
}
