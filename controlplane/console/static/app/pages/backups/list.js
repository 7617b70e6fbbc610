/** A list of backups, with what can be done with each. */

import { h } from "../../../vendor/ui.js";
import { loaded, newKey, segment, send, tenant } from "../../core/api.js";
import { bytes, counted, fullTime, gib } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { vmPathById } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { events } from "../../core/stream.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { tenantOf } from "../../parts/events.js";
import { attempt } from "../../parts/notices.js";
import { ask, openDialog, openMenu } from "../../parts/overlay.js";
import { Ago, Empty, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { PictureDialog } from "./picture.js";
import { RestoreDialog } from "./restore.js";

/** @import { BackupView } from "../../api" */

const SHOWN = 100;

/** Return the newest backups of a VM, by name or id, or of all. @param {string} vm */
export function useBackups(vm) {
  return useRead("/backups", [events.value[0]?.id], { query: { vm, limit: SHOWN } });
}

/**
 * @param {{answer: ReturnType<typeof useBackups>, withVm?: boolean}} props `withVm`: each has the
 *   name of its VM
 */
export function BackupList({ answer, withVm }) {
  const { data, problem, reload } = answer;
  if (!data) return problem ? h(ProblemBand, { problem, retry: reload }) : h(Loading, { rows: 3 });
  if (!data.items.length) return h(Empty, null, "No backups yet.");
  const titles = ["Created", "Target", "Disks", "New data", "Verification", ""];
  return [
    h(
      Table,
      {
        key: "table",
        titles: withVm ? ["VM", ...(tenant.value === "*" ? ["Tenant"] : []), ...titles] : titles,
        label: "Backups",
      },
      data.items.map((each) => h(Row, { key: each.id, backup: each, withVm })),
    ),
    data.next_cursor &&
      h(
        "p",
        { key: "more", class: "quiet" },
        `Showing the latest ${counted(data.items.length, "backup")}. To list all: novacron ` +
          "backup ls.",
      ),
  ];
}

/** @param {{backup: BackupView, withVm?: boolean}} props */
function Row({ backup, withVm }) {
  const made = [
    h(Ago, { key: "at", at: backup.at }),
    !backup.plan && h("small", { key: "plan", class: "quiet" }, " manual"),
    backup.many_moments && [" ", h(ManyMoments, { key: "moments" })],
    // A replica of 0.6 does not send this field.
    backup.missing_disks?.length > 0 && [
      " ",
      h(
        Badge,
        { key: "missing", look: "warn", icon: "alert" },
        `Missing ${backup.missing_disks.join(", ")}`,
      ),
    ],
  ];
  const isCopy = backup.vm.startsWith("import-");
  const vm = backup.vm_exists
    ? h("a", { href: vmPathById(backup.vm, backup.vm_name, "backups") }, backup.vm_name)
    : [backup.vm_name, h("small", { class: "quiet" }, isCopy ? " import" : " deleted")];
  return h(
    "tr",
    null,
    withVm && h("th", { scope: "row" }, vm),
    withVm && tenant.value === "*" && h("td", null, tenantOf(backup)),
    h(withVm ? "td" : "th", withVm ? null : { scope: "row" }, made),
    h(
      "td",
      null,
      backup.target_name,
      " ",
      backup.off_site && h(Badge, { look: "good" }, "Off-site"),
    ),
    h("td", { title: backup.disks.join(", ") }, gib(backup.size_gib)),
    h("td", { title: backup.why_full }, bytes(backup.kept_bytes), " ", h(Judged, { backup })),
    h("td", null, h(Checked, { backup })),
    h("td", { class: "row-actions" }, h(Actions, { backup })),
  );
}

/** How a backup compares with its VM's earlier ones. @param {{backup: BackupView}} props */
function Judged({ backup }) {
  const { judgement, held_until: until } = backup;
  if (judgement?.verdict === "unusual") {
    const title = figures(backup);
    if (judgement.accepted) return h(Badge, { look: "idle", title }, "Accepted");
    return h(Badge, { look: "warn", icon: "alert", title }, "Unusual");
  }
  if (until) {
    const title = `A later backup is unusual, so this one is kept until ${fullTime(until)}`;
    return h(Badge, { look: "idle", icon: "lock", title }, "Held");
  }
  if (judgement?.verdict !== "not_judged") return null;
  return h("small", { class: "quiet", title: judgement.reason }, "not\u00a0judged");
}

/** @param {BackupView} backup */
function figures({ read_bytes: read, kept_bytes: kept, judgement }) {
  return (
    `It read ${bytes(read)} and added ${bytes(kept)}. This VM's backups typically read ` +
    `${bytes(judgement?.usual_read_bytes ?? 0)} and add ${bytes(judgement?.usual_kept_bytes ?? 0)}.`
  );
}

/** Marks the copy that an import has made of a running guest. */
export function ManyMoments() {
  const title = "Copied while the guest was running: it can be tested, but not restored";
  return h(Badge, { look: "idle", title }, "Not consistent: copied while running");
}

/** @param {{backup: BackupView}} props */
export function Checked({ backup }) {
  const { verification, check_failure: failure } = backup;
  if (!verification && failure) {
    return h(Badge, { look: "warn", icon: "alert", title: failure.detail }, "Could not verify");
  }
  if (!verification) return h("span", { class: "quiet" }, "not verified");
  const { problem, booted } = verification;
  if (problem) return h(Badge, { look: "bad", icon: "cross", title: problem }, "Failed");
  return h(Badge, { look: "good", icon: "check" }, booted ? "Boot tested" : "Verified");
}

/** @param {{backup: BackupView}} props */
function Actions({ backup }) {
  const not = forbidden("vms:write");
  const path = `/backups/${segment(backup.id)}`;
  const name = `${backup.vm_name} as of ${fullTime(backup.at)}`;
  /** @param {boolean} boot */
  const verify = (boot) => {
    const key = newKey();
    return attempt(`Verify the backup of ${name}`, () =>
      send("POST", `${path}/actions/verify`, { boot }, { key }),
    );
  };
  const remove = () => {
    const key = newKey();
    ask({
      title: `Delete the backup of ${name}?`,
      text:
        "Later backups are not affected. The vault refuses to delete backups within its minimum " +
        "retention period.",
      verb: "Delete",
      run: () => send("DELETE", path, undefined, { key }),
    });
  };
  const accept = () => {
    const key = newKey();
    ask({
      title: `Accept the unusual backup of ${name}?`,
      text:
        `${figures(backup)} Ransomware causes this, so check the guest's files first. Accepting ` +
        "ends the alert, and retention may then delete the last backup before it.",
      verb: "Accept",
      run: () => send("POST", `${path}/actions/accept`, undefined, { key }),
    });
  };
  const exportDisks = async () => {
    const { ExportDialog } = await loaded(() => import("../../actions/export.js"));
    const owner = tenant.value === "*" ? ` --tenant ${tenantOf(backup)}` : "";
    const command = `novacron${owner} backup export ${backup.id}`;
    const title = `Export the backup of ${name}`;
    openDialog((close) => h(ExportDialog, { title, path, command, tenant: backup.tenant, close }));
  };
  const restoreAtCloud = async () => {
    const { CloudMoveDialog } = await loaded(() => import("../../actions/cloud_move.js"));
    openDialog((close) => h(CloudMoveDialog, { backup, close }));
  };
  const browse = async () => {
    const { FilesDialog } = await loaded(() => import("./files.js"));
    openDialog((close) => h(FilesDialog, { first: backup, close }));
  };
  const files = { not: forbidden("vms:export"), label: `Files of ${name}`, onClick: browse };
  const { verification, judgement } = backup;
  /** @type {import("../../parts/overlay.js").Item[]} */
  const items = [
    ...(verification?.screenshot
      ? [
          {
            label: "Show boot test screenshot",
            not: forbidden("vms:console"),
            run: () =>
              void openDialog((close) => h(PictureDialog, { backup, at: verification.at, close })),
          },
        ]
      : []),
    { label: "Verify", not, run: () => verify(false) },
    { label: "Verify with boot test", not, run: () => verify(true) },
    {
      label: "Restore at cloud…",
      icon: "cloud",
      not: not || forbidden("vms:export"),
      run: restoreAtCloud,
    },
    { label: "Export…", icon: "archive", not: forbidden("vms:export"), run: exportDisks },
    { label: "Delete…", icon: "cross", danger: true, not, run: remove },
  ];
  const kept = not || forbidden("vms:purge");
  return [
    judgement?.verdict === "unusual" &&
      !judgement.accepted &&
      h(Button, { key: "accept", not: kept, label: `Accept ${name}`, onClick: accept }, "Accept…"),
    h(Button, { key: "files", ...files }, "Files…"),
    !backup.many_moments &&
      h(
        Button,
        {
          key: "restore",
          not,
          label: `Restore ${name}`,
          onClick: () => void openDialog((close) => h(RestoreDialog, { backup, close })),
        },
        "Restore…",
      ),
    h(Button, {
      key: "more",
      look: "quiet",
      icon: "more",
      opens: true,
      label: `Actions for ${name}`,
      onClick: (event) => openMenu(event, items, name),
    }),
  ];
}
