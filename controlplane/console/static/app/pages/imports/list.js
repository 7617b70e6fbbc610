/** The imports, those that need a person first: phase, newest copy, progress, and what comes next. */

import { h, useEffect, useRef } from "../../../vendor/ui.js";
import { figuresOf } from "../../actions/drain_progress.js";
import { tenant } from "../../core/api.js";
import { bytes, gib, sentence } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { place, vmPath } from "../../core/router.js";
import { may } from "../../core/session.js";
import { stepInWords } from "../../core/steps.js";
import { table, tables } from "../../core/store.js";
import { isEnded, progress } from "../../core/stream.js";
import { OperationState } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { openDialog } from "../../parts/overlay.js";
import { Ago, Band, Card, Loading, ProblemBand } from "../../parts/page.js";
import { answerOf } from "../backups/answer.js";
import { Checked, ManyMoments } from "../backups/list.js";
import { PictureDialog } from "../backups/picture.js";
import { Actions } from "./actions.js";
import { isCloud, PhaseOfImport } from "./words.js";

/** @import { BackupView, ImportView } from "../../api" */

/** @type {Record<string, string>} */
const NEXT = {
  copied: "Test the copy, then start the VM. A more recent copy means less downtime.",
  started: "End the import to keep this VM, or roll back to the source VM.",
  back: "The imported VM keeps its data but cannot start. Delete it to retry the import.",
};
/** @type {Record<string, string>} */
const NEXT_FROM_CLOUD = {
  copied: "Test the copy, then start the VM, which copies all data again.",
};

/** @type {Record<string, string>} */
const ALARMS = {
  stranded: "Neither VM is running, and the source VM may be locked.",
  held: "After the cluster restore, it is unknown which of the two VMs may run.",
};

export function ImportList() {
  const { data, problem, reload } = answerOf(table("import"));
  const records = (data?.items ?? []).toSorted((one, other) => +isBad(other) - +isBad(one));
  const trialOf = trialsOfCopies();
  return h(
    Card,
    { title: "VM imports" },
    h(ProblemBand, { problem, retry: reload }),
    !data && !problem && h(Loading, { rows: 3 }),
    data?.items.length === 0 &&
      h("p", { class: "quiet" }, "No imports yet. To begin, copy a VM from a source."),
    h(
      "ul",
      { class: "imports", "aria-label": "Imports" },
      records.map((record) => h(Line, { key: record.id, record, trial: trialOf(record) })),
    ),
  );
}

/** @param {ImportView} record */
function isBad(record) {
  return !!record.old_runs_since || record.phase in ALARMS;
}

/** @typedef {{isOpen: boolean, ended: string}} Trial `ended`: the id of the last one that has */

/** Return what tells whether the newest copy of an import is being tried, or was. */
function trialsOfCopies() {
  const checks = table("operation")
    .all()
    .filter((each) => each.kind === "backup.verify");
  return (/** @type {ImportView} */ { copy }) => {
    const own = checks.filter((each) => each.target === copy?.id);
    return { isOpen: !own.every(isEnded), ended: own.findLast(isEnded)?.id ?? "" };
  };
}

/** @param {{record: ImportView, trial: Trial}} props */
function Line({ record, trial }) {
  const isLinked = place.value.query.get("import") === record.name;
  const element = useRef(/** @type {HTMLLIElement | null} */ (null));
  useEffect(() => {
    if (isLinked) element.current?.scrollIntoView({ block: "nearest" });
  }, [isLinked]);
  const vm = tables.vm.rows.get(record.vm ?? "")?.value;
  const isOwn = record.tenant_name === (tenant.value || "default") || !record.tenant_name;
  const from = `${record.old_name === record.name ? "" : `${record.old_name} `}from ${record.source_name}`;
  const about = [from, gib(record.size_gib), !isOwn && `for ${record.tenant_name}`];
  return h(
    "li",
    { ref: element, "aria-label": record.name, "aria-current": isLinked ? "true" : undefined },
    h(
      "div",
      { class: "operation-head" },
      h(PhaseOfImport, { record }),
      h("strong", null, vm ? h("a", { href: vmPath(vm) }, record.name) : record.name),
      h("span", { class: "quiet" }, about.filter(Boolean).join(" · ")),
      may("imports:write") && h(Actions, { record }),
    ),
    h(
      "div",
      { class: "import-more" },
      record.operation && h(Now, { record, id: record.operation }),
      h(NewestCopy, { record, trial }),
      record.failure &&
        h(Band, { look: "bad" }, h("strong", null, "The last attempt failed: "), record.failure),
      h(Advice, { record }),
    ),
  );
}

/** The step under way, with its figures. @param {{record: ImportView, id: string}} props */
function Now({ record, id }) {
  const operation = tables.operation.rows.get(id)?.value;
  const live = progress.value.get(id);
  const figures = live?.progress ?? record.progress;
  const left = (figures?.eta_s ?? 0) >= 1 ? " left" : "";
  return h(
    "div",
    { class: "operation-now" },
    operation?.state === "cancelling" && h(OperationState, { state: operation.state }),
    operation && sentence(stepInWords(operation.phase, operation.kind)),
    figures && h("progress", { max: 100, value: figures.percent, "aria-label": record.name }),
    h("span", { class: "quiet" }, figures ? figuresOf(figures) + left : live?.detail),
  );
}

/** @param {{record: ImportView, trial: Trial}} props */
function NewestCopy({ record, trial }) {
  const { copy } = record;
  // Only copies that were tried are read: a list of many imports would ask as often.
  const path = copy && trial.ended ? `/backups/${copy.id}` : null;
  const backup = /** @type {BackupView | undefined} */ (useRead(path, [trial.ended]).data);
  if (!copy) return null;
  const check = backup?.verification;
  const show = () =>
    backup && check && openDialog((close) => h(PictureDialog, { backup, at: check.at, close }));
  return h(
    "div",
    null,
    h(
      "span",
      { class: "quiet" },
      "Latest copy ",
      h(Ago, { at: copy.at }),
      `, ${bytes(copy.read_bytes)} sent `,
    ),
    copy.many_moments && h(ManyMoments, {}),
    " ",
    trial.isOpen ? "Testing…" : backup && h(Checked, { backup }),
    !trial.isOpen &&
      check?.screenshot &&
      may("vms:console") &&
      h(Button, { look: "quiet", onClick: show }, "Show screenshot"),
  );
}

/** The API's advice names commands; where a button does the same, the page has its own words.
 * @param {{record: ImportView}} props
 */
function Advice({ record }) {
  const { phase, advice, operation, old_runs_since: since } = record;
  if (isBad(record)) {
    const alarm = since
      ? ["The source VM was found running ", h(Ago, { at: since }), "."]
      : ALARMS[phase];
    return h(Band, { look: "bad" }, h("strong", null, alarm), h("div", null, sentence(advice)));
  }
  if (operation) return advice && h(Band, { look: "warn" }, sentence(advice));
  if (record.unwatched_why) {
    const seenAt = record.old_seen_off_at;
    return h(
      Band,
      { look: "warn" },
      h("strong", null, sentence(record.unwatched_why)),
      seenAt && h("div", null, "The source VM was last seen off ", h(Ago, { at: seenAt }), "."),
      h("div", null, sentence(advice)),
    );
  }
  const source = table("import-source").find(record.source);
  return h("div", { class: "quiet" }, (isCloud(source) && NEXT_FROM_CLOUD[phase]) || NEXT[phase]);
}
