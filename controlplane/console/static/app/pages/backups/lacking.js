/** Says which VMs lack the backups that they should have, the worst first. */

import { h, useState } from "../../../vendor/ui.js";
import { slowNow } from "../../core/clock.js";
import { counted, minute, sentence } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { healthTenant } from "../../core/session.js";
import { events } from "../../core/stream.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { Band, Card, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { AnyVmLink } from "../../parts/vm_links.js";
import { BackUpNow, When } from "./now.js";

/** @import { BackupSummary, LackingVm } from "../../api" */

const ROWS_MAX = 8;
const NAMES_MAX = 8;
const MINUTE_MS = 60_000;

export function Lacking() {
  // A backup becomes overdue without an event.
  const inputs = [events.value[0]?.id, Math.floor(slowNow.value / MINUTE_MS)];
  const { data, problem, reload } = useRead("/backup-summary", inputs, {
    gapMs: 5000,
    tenant: healthTenant.value,
  });
  if (problem) return h(ProblemBand, { problem, retry: reload });
  if (!data) return h(Loading, { rows: 2 });
  const late = data.items.filter((each) => each.lack === "overdue" || each.lack === "failing");
  const without = data.items.filter((each) => each.lack === "no_plan");
  return [
    late.length > 0 && h(Late, { key: "late", items: late, count: data.overdue + data.failing }),
    data.no_backup_yet > 0 && h(NoBackupYet, { key: "first", summary: data }),
    data.backed_up + data.without_data > 0 && h(BackedUp, { key: "good", summary: data }),
    data.no_plan > 0 &&
      h(
        Band,
        { key: "without", look: "warn" },
        `${counted(data.no_plan, "VM")} with no valid backup and no backup plan: `,
        h(Names, { items: without, count: data.no_plan }),
      ),
  ];
}

/** @param {{summary: BackupSummary}} props */
function NoBackupYet({ summary: { items, no_backup_yet: count, first_due_at: at } }) {
  const waiting = items.filter((each) => each.lack === "no_backup_yet");
  const targets = [...new Set(waiting.flatMap((each) => each.target_names))].join(" or ");
  const due = at && (Date.parse(at) > slowNow.value ? `at ${minute(at)}` : "now");
  return h(
    Band,
    { look: "warn" },
    `${counted(count, "VM has", "VMs have")} no backup yet`,
    targets && ` in ${targets}`,
    waiting.length > 0 && [": ", h(Names, { items: waiting, count })],
    due && `. The first backup is due ${due}.`,
  );
}

/** Green only if every VM in a plan has a backup. @param {{summary: BackupSummary}} props */
function BackedUp({ summary: { planned, backed_up: good, without_data: empty } }) {
  const all = `${counted(planned, "VM")} in a plan`;
  if (good === planned) {
    return h(Band, { look: "good" }, `${all}: all backups are up to date.`);
  }
  return h(
    Band,
    { look: "info" },
    `${all}: ${counted(good, "has", "have")} an up-to-date backup.`,
    empty > 0 && ` ${counted(empty, "has", "have")} nothing to back up: no disk, or never started.`,
  );
}

/** @param {{items: LackingVm[], count: number}} props */
function Late({ items, count }) {
  const [isWhole, setWhole] = useState(false);
  const shown = isWhole ? items : items.slice(0, ROWS_MAX);
  return h(
    Card,
    { title: count === 1 ? "1 VM with backup problems" : `${count} VMs with backup problems` },
    h(
      Table,
      {
        wraps: true,
        titles: ["VM", "", "Last good backup", "Target", "Reason", ""],
        label: "VMs with backup problems",
      },
      shown.map((each) =>
        h(
          "tr",
          { key: each.vm },
          h("th", { scope: "row" }, h(AnyVmLink, { vm: vmOf(each), tab: "backups" })),
          h("td", null, h(Lack, { lack: each.lack })),
          h("td", null, h(When, { at: each.last_at })),
          h("td", null, each.target_names.join(", ")),
          h("td", null, each.detail ? sentence(each.detail) : "No backup completed on schedule"),
          h("td", { class: "row-actions" }, h(BackUpNow, { vm: vmOf(each) })),
        ),
      ),
    ),
    items.length > shown.length &&
      h(Button, { look: "quiet", onClick: () => setWhole(true) }, `Show all ${items.length}`),
  );
}

/** @param {{lack: string}} props */
function Lack({ lack }) {
  if (lack === "overdue") return h(Badge, { look: "bad", icon: "alert" }, "Overdue");
  return h(Badge, { look: "warn", icon: "cross" }, "Failing");
}

/** @param {{items: LackingVm[], count: number}} props */
function Names({ items, count }) {
  const shown = items.slice(0, NAMES_MAX);
  const more = count - shown.length;
  return [
    shown.map((each, index) => [
      index > 0 && ", ",
      h(AnyVmLink, { key: each.vm, vm: vmOf(each), tab: "backups" }),
    ]),
    more > 0 && ` and ${more} more`,
  ];
}

/** @param {LackingVm} lacking */
function vmOf({ vm: id, vm_name: name, tenant }) {
  return { id, name, tenant };
}
