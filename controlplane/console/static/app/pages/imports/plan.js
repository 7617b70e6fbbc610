/** Shows the plan of a copy, a start or the way back: its faults, what changes, room and times. */

import { h } from "../../../vendor/ui.js";
import { bytes, gib, sentence } from "../../core/format.js";
import { Band, Facts, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { faultsInWords } from "./networks.js";
import { about, powerInWords } from "./words.js";

/** @import { ImportPlanView } from "../../api" */
/** @typedef {import("../../actions/plan.js").Answer<ImportPlanView>} Answer */

/** Return why a request cannot be sent by its plan; empty if it can. @param {Answer} answer */
export function whyNot({ plan, problem, isOld }) {
  if (isOld) return "the plan is still loading";
  if (problem) return "there is no plan";
  return plan?.faults.length ? "the plan has errors" : "";
}

/** @param {{answer: Answer, source: string, retry: () => void}} props */
export function Plan({ answer, source, retry }) {
  const { problem, isOld } = answer;
  const plan = problem ? null : answer.plan;
  return h(
    "section",
    {
      class: `create-plan import-plan ${isOld ? "old" : ""}`,
      "aria-label": "Plan",
      "aria-busy": isOld ? "true" : undefined,
    },
    isOld && !plan && h(Band, { look: "info" }, `Querying ${source}. This can take a minute.`),
    !isOld && h(ProblemBand, { problem, retry }),
    plan && [
      h(Faults, { plan }),
      plan.notes.map((note) => h(Band, { look: "warn" }, sentence(note))),
      h(Facts, { facts: factsOf(plan) }),
      h(Losses, { plan }),
      h(AtSource, { plan, source }),
      h(Parts, { plan }),
    ],
  );
}

/** @param {{plan: ImportPlanView}} props */
function Faults({ plan }) {
  if (!plan.faults.length) return null;
  return h(
    Band,
    { look: "bad" },
    h("strong", null, "Cannot continue:"),
    h(
      "ul",
      null,
      faultsInWords(plan).map((text) => h("li", null, sentence(text))),
    ),
  );
}

/**
 * @param {ImportPlanView} plan
 * @returns {[string, import("../../../vendor/ui.js").Children][]}
 */
function factsOf(plan) {
  const { free_bytes: free, node_name: node, down_s: down } = plan;
  const isMeasured = down > 0;
  const isSkipped = !!plan.path && plan.power !== "off";
  const room = free === null ? "" : `; the target has ${bytes(free)} free`;
  return [
    ["Source VM", `${plan.old_name}, ${powerInWords(plan.power)}`],
    ["Imported VM", `${plan.name}${node ? `, planned on ${node}` : ""}`],
    ["Size", isMeasured && `${bytes(plan.copy_bytes)} of data in ${gib(plan.size_gib)}${room}`],
    ["Copy time", isMeasured && plan.action === "import.copy" && !isSkipped && about(plan.copy_s)],
    ["Downtime", isMeasured && `${about(down)}; ${about(plan.down_at_once_s)} with live import`],
  ];
}

/** @param {{plan: ImportPlanView}} props */
function Losses({ plan }) {
  if (!plan.losses.length) return null;
  return [
    h("h3", { key: "title" }, "Not imported"),
    h(
      "ul",
      { key: "list" },
      plan.losses.map(({ what, means }) =>
        h("li", null, h("strong", null, sentence(what)), `: ${means}`),
      ),
    ),
  ];
}

/** @param {{plan: ImportPlanView, source: string}} props */
function AtSource({ plan, source }) {
  const isCopy = plan.action === "import.copy";
  const lines = plan.at_source;
  if (!isCopy && !lines.length) return null;
  return [
    h("h3", { key: "title" }, `Changes on ${source}`),
    isCopy &&
      h(
        "div",
        { key: "copy" },
        "Copying does not modify the source.",
        lines.length > 0 && " Starting the imported VM will run:",
      ),
    h(
      "ul",
      { key: "list" },
      lines.map((line) => h("li", null, h("code", null, line))),
    ),
  ];
}

/** @param {{plan: ImportPlanView}} props */
function Parts({ plan }) {
  if (!plan.parts.length) return null;
  return h(
    Table,
    { label: "Configuration changes", titles: ["Component", "Source", "After import"] },
    plan.parts.map(({ part, was, becomes }) =>
      h(
        "tr",
        { key: part },
        h("th", { scope: "row" }, sentence(part)),
        h("td", null, was),
        h("td", null, becomes),
      ),
    ),
  );
}
