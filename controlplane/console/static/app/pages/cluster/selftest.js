/** Starts a self-test, and shows the reports of the latest ones. */

import { h, useMemo } from "../../../vendor/ui.js";
import { CancelButton } from "../../actions/drain_progress.js";
import { BASE, newKey, send } from "../../core/api.js";
import { sentence } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Badge, OperationState } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { attempt } from "../../parts/notices.js";
import { Ago, Band, Card, Empty, Loading, ProblemBand, Words } from "../../parts/page.js";
import { Rows } from "../balance/plan.js";

/** @import { CheckView, SelftestView } from "../../api" */

const REPORTS_SHOWN = 3;

export function Selftest() {
  const changes = table("operation")
    .all()
    .filter((operation) => operation.kind === "cluster.selftest")
    .map((operation) => `${operation.state} ${operation.updated_at}`);
  const query = { limit: REPORTS_SHOWN };
  const { data, problem, reload } = useRead("/selftests", [changes.join()], { query });
  const key = useMemo(newKey, [data?.items[0]?.id]);
  const isRunning = data?.items.some(currentCheck);
  const not = forbidden("nodes:write") || (isRunning ? "a self-test is running" : "");
  const onClick = () =>
    attempt("Start the self-test", () => send("POST", "/selftests", {}, { key }));
  return [
    h(
      Card,
      {
        title: "Self-test",
        actions: h(Button, { look: "primary", not, onClick }, "Run self-test"),
      },
      h(
        "p",
        null,
        "Tests every node and pool with a small temporary VM, and verifies the guest's " +
          "checksums after each operation. Other VMs are not affected.",
      ),
      h(ProblemBand, { problem, retry: reload }),
      !data && !problem && h(Loading, { rows: 2 }),
      data?.items.length === 0 && h(Empty, null, "No self-test has run recently."),
    ),
    data?.items.map((report) => h(Report, { key: report.id, report })),
  ];
}

/** @param {{report: SelftestView}} props */
function Report({ report }) {
  const operation = table("operation").rows.get(report.id)?.value;
  const current = currentCheck(report);
  const checks = report.cases.flatMap(({ node, pool, checks }) =>
    checks.map((check) => ({ ...check, place: `${node}/${pool}` })),
  );
  const failed = checks.filter((check) => check.state === "failed");
  const skipped = checks.filter((check) => check.state === "skipped");
  const download = { href: `${BASE}/selftests/${report.id}`, download: `${report.id}.json` };
  return h(
    Card,
    {
      title: [h(OperationState, { state: report.state }), " ", h(Ago, { at: report.created_at })],
      actions: h(
        "span",
        { class: "buttons" },
        operation && h(CancelButton, { operation, title: "The test VMs are deleted" }),
        h("a", { class: "button", ...download }, "Download report"),
      ),
    },
    failed.map((check) =>
      h(
        Band,
        { look: "bad" },
        h("strong", null, `${sentence(check.kind)} on ${check.place} failed: `),
        `${check.detail}. Fix: ${check.remedy}.`,
      ),
    ),
    report.error &&
      !failed.length &&
      h(Band, { look: "warn" }, sentence(report.error.detail ?? "")),
    report.notes.map((text) => h(Band, { look: "warn" }, h(Words, { text }))),
    h(Rows, {
      label: `Checks of ${report.id}`,
      titles: [
        "Node",
        "Pool",
        ...(report.cases[0]?.checks ?? []).map(({ kind }) => sentence(kind)),
      ],
      rows: report.cases.map(({ node, pool, checks }) => [
        node,
        pool,
        ...checks.map((check) => h(Result, { check, isCurrent: check === current })),
      ]),
    }),
    checks
      .filter((check) => check.state === "passed" && check.detail)
      .map((check) => h("p", { class: "quiet" }, `On ${check.place}, ${check.detail}.`)),
    [...new Set(skipped.map((check) => check.detail))].map((reason) => {
      const kinds = new Set(
        skipped.filter(({ detail }) => detail === reason).map(({ kind }) => kind),
      );
      return h("p", { class: "quiet" }, `Skipped ${[...kinds].join(", ")}: ${reason}.`);
    }),
  );
}

/** @param {{check: CheckView, isCurrent: boolean}} props */
function Result({ check, isCurrent }) {
  if (check.state === "passed")
    return h(Badge, { look: "good" }, `${check.duration_s?.toFixed(1)} s`);
  if (check.state === "failed") return h(Badge, { look: "bad" }, "Failed");
  if (isCurrent) return h(Badge, { look: "moving" }, "Running");
  return h("span", { class: "quiet" }, sentence(check.state));
}

/** Return the check in progress, if any. @param {SelftestView} report */
function currentCheck(report) {
  return report.cases.flatMap(({ checks }) => checks).find(({ state }) => state === "pending");
}
