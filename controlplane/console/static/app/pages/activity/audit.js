/** Audit records: who changed what, from where, and which attempts were refused. */

import { h, useEffect, useMemo, useRef, useState } from "../../../vendor/ui.js";
import { get, isAborted } from "../../core/api.js";
import { counted, fullTime, time } from "../../core/format.js";
import { place, setQuery } from "../../core/router.js";
import { filter, searchWarning, withGroup } from "../../core/search.js";
import { forbidden } from "../../core/session.js";
import { events } from "../../core/stream.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { download } from "../../parts/download.js";
import { ListTools } from "../../parts/grid.js";
import { attempt } from "../../parts/notices.js";
import { Band, Empty, Facts, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { conditions } from "./events.js";
import { Named, verbOf, wordsFor } from "./words.js";

/** @import { AuditVerification, AuditView, FieldChange } from "../../api" */

const LAST = 500;
const SHOWN_STEP = 100;
const CALM_MS = 1000;

/** @type {Record<string, (record: AuditView) => unknown>} */
const FIELDS = {
  action: (record) => withGroup(record.action),
  object: (record) => [record.object_name, record.object],
  by: (record) => record.by,
  from: (record) => record.address,
  refused: (record) => (record.refused ? ["yes", record.refused] : "no"),
};

export function Audit() {
  const search = place.value.query.get("q") ?? "";
  const [count, setCount] = useState(SHOWN_STEP);
  const { listed, problem, reload } = useRecords(search);
  const shown = useMemo(() => {
    const test = filter(search, FIELDS, (each) =>
      [
        each.action,
        each.object_name,
        each.object,
        each.by,
        each.cause,
        each.address,
        each.request_id,
        pathIn(each),
      ].join(" "),
    );
    return (listed ?? []).filter(test).reverse();
  }, [listed, search]);
  return h(
    "div",
    null,
    h(
      ListTools,
      {
        value: search,
        warning: searchWarning(search, FIELDS, listed ?? []),
        label: "Search audit records",
        hint: "Search, such as: by:ada action:vm.delete object:web-1 refused:yes",
        onChange: (q) => setQuery({ q }),
      },
      h(
        Button,
        { onClick: () => attempt("Export the audit records", exportRecords) },
        "Export all",
      ),
    ),
    h(Verification, {}),
    h(ProblemBand, { problem, retry: reload }),
    !listed && !problem && h(Loading, { rows: 6 }),
    listed &&
      !shown.length &&
      h(
        Empty,
        null,
        search
          ? `No audit record matches ${search}`
          : "No audit records yet. Every requested change is recorded here.",
      ),
    h(
      "ul",
      { class: "audit", "aria-label": "Audit records" },
      shown.slice(0, count).map((record) => h(Record, { key: record.id, record })),
    ),
    shown.length > count && h(Button, { onClick: () => setCount(count + SHOWN_STEP) }, "Show more"),
    listed &&
      listed.length >= LAST &&
      shown.length <= count &&
      h("p", { class: "quiet" }, `Showing the latest ${LAST}. Export to get all records.`),
  );
}

/** Return the path that was read from a backup, if any. @param {AuditView} record */
function pathIn({ action, changes }) {
  return /^backup\.(list|download)_files$/.test(action) ? `${changes[0]?.after ?? ""}` : "";
}

/** @param {{record: AuditView}} props */
function Record({ record }) {
  const { refused, count, changes } = record;
  const path = pathIn(record);
  const detail = path || record.cause || changes.map((each) => each.field).join(", ");
  const object = { kind: record.object_kind, id: record.object, name: record.object_name };
  const { word, shown } = wordsFor(object.kind, object.id, object.name);
  return h(
    "li",
    null,
    h(
      "details",
      null,
      h(
        "summary",
        null,
        h(
          "time",
          { class: "quiet", dateTime: record.at, title: fullTime(record.at) },
          time(record.at),
        ),
        h("strong", null, record.by || "unknown"),
        refused
          ? h(
              "span",
              null,
              h(Badge, { look: "bad", icon: "lock" }, "Denied"),
              ` ${record.object}`,
              count > 1 && ` · ${count} times`,
            )
          : h("span", null, `${verbOf(record.action)} ${word}`, h("strong", null, shown)),
        h("span", { class: "quiet" }, detail),
      ),
      changes.length > 0 && !path && h(Changes, { changes }),
      h(Facts, {
        facts: [
          ["Time", fullTime(record.at)],
          ["Path", path && h("code", null, path)],
          ["Cause", record.cause],
          ["Source address", record.address],
          ["Action", record.action],
          ["Object", refused ? record.object : h(Named, object)],
          ["ID", refused ? "" : record.object],
          ["Denied", refused && `${refused}, ${counted(count, "time")}`],
          ["Tenant", record.tenant],
          ["Account", record.account],
          ["Request", record.request_id],
          ["Chain hash", record.link && h("code", null, record.link)],
        ],
      }),
    ),
  );
}

/** @param {{changes: FieldChange[]}} props */
function Changes({ changes }) {
  return h(
    Table,
    { titles: ["Field", "Before", "After"], label: "Changes" },
    changes.map((each) =>
      h(
        "tr",
        null,
        h("td", null, each.field),
        h("td", null, h(Value, { value: each.before })),
        h("td", null, h(Value, { value: each.after })),
      ),
    ),
  );
}

/** @param {{value: unknown}} props */
function Value({ value }) {
  if (value === null || value === undefined) return h("span", { class: "quiet" }, "–");
  return h("code", null, typeof value === "string" ? value : JSON.stringify(value));
}

/** Checks that no record is missing or was changed. */
function Verification() {
  const [answer, setAnswer] = useState(/** @type {AuditVerification | null} */ (null));
  const verify = () =>
    attempt("Verify audit log", async () => setAnswer(await get("/audit-records/verification")));
  const button = h(
    Button,
    { not: forbidden("cluster:read"), onClick: verify },
    answer ? "Verify again" : "Verify",
  );
  if (!answer) {
    return h(
      "p",
      { class: "audit-check" },
      h(
        "span",
        { class: "quiet" },
        "Records form a hash chain, so missing or altered records can be detected. ",
      ),
      button,
    );
  }
  if (answer.complete) {
    return h(
      Band,
      { look: "good", actions: button },
      `${counted(answer.checked, "record")} verified: none missing or altered.`,
      h("small", null, "Latest hash: ", h("code", null, answer.chain)),
    );
  }
  return h(
    Band,
    { look: "bad", actions: button },
    h(
      "strong",
      null,
      `${counted(answer.faults.length, "error")} in ${counted(answer.checked, "record")}. `,
    ),
    "Each replica keeps its own copy. Open the console on the other replicas to verify theirs.",
    h(
      "ul",
      null,
      answer.faults.slice(0, 20).map((fault) => h("li", null, `${fault.seq}: ${fault.message}`)),
    ),
  );
}

/**
 * Read the latest records that match, and then those that follow them.
 * @param {string} search
 */
function useRecords(search) {
  const [known, setKnown] = useState({ wanted: "", items: /** @type {AuditView[]} */ ([]) });
  const [problem, setProblem] = useState(
    /** @type {import("../../core/api.js").ApiProblem | null} */ (null),
  );
  const [again, setAgain] = useState(0);
  const planned = useRef(0);
  const wanted = JSON.stringify(conditions(search, "action"));
  const isKnown = known.wanted === wanted;
  // Each change that is recorded is an event, too.
  const newest = events.value[0]?.id;
  useEffect(() => {
    planned.current ||= window.setTimeout(() => {
      planned.current = 0;
      if (!document.hidden) setAgain((before) => before + 1);
    }, CALM_MS);
  }, [newest]);
  useEffect(() => () => clearTimeout(planned.current), []);
  useEffect(() => {
    const ending = new AbortController();
    const since = isKnown ? known.items.at(-1)?.id : undefined;
    const part = since ? { since, limit: LAST } : { last: LAST };
    get("/audit-records", { ...JSON.parse(wanted), ...part }, ending.signal).then(
      ({ items }) => {
        setKnown({ wanted, items: since ? [...known.items, ...items].slice(-2 * LAST) : items });
        setProblem(null);
      },
      (error) => {
        if (!isAborted(error)) setProblem(error);
      },
    );
    return () => ending.abort();
  }, [wanted, again]);
  return { listed: known.wanted ? known.items : null, problem, reload: () => setAgain(again + 1) };
}

/** Save all records as a file, one JSON object a line. */
function exportRecords() {
  const today = new Date().toISOString().slice(0, 10);
  return download(`novacron-audit-${today}.jsonl`, "/audit-records/export");
}
