/** Forecast: when memory, vCPUs and pools will be full, and by when to order. */

import { h, useState } from "../../vendor/ui.js";
import { counted, minute, quoted } from "../core/format.js";
import { useRead } from "../core/read.js";
import { place, setQuery } from "../core/router.js";
import { table } from "../core/store.js";
import { Button } from "../parts/button.js";
import { SelectField, TextField } from "../parts/fields.js";
import { choices } from "../parts/form.js";
import { Band, Card, Empty, Loading, PageHead, Words } from "../parts/page.js";
import { Table } from "../parts/table.js";
import { Unanswered } from "../parts/unanswered.js";
import { ForecastCard } from "./forecast/card.js";
import { verdictOf } from "./forecast/next_full.js";

/** @import { CpuUseOfNodes, ForecastsView } from "../api" */
/** @typedef {{by: string, add: string, flavor: string, on: string}} Question */

/** Each has a chart, and a label can have hundreds of values. */
const SHOWN_STEP = 12;

export default function Forecast() {
  const [by, add, flavor, on] = ["by", "add", "flavor", "on"].map(
    (name) => place.value.query.get(name) ?? "",
  );
  const question = { by, add, flavor, on };
  const nodes = table("node").all();
  const { data, problem, reload } = useRead("/forecasts", [nodes.length], { query: question });
  const options = Object.entries(question).filter(([, value]) => value);
  const command = options.map(([name, value]) => ` --${name} ${quoted(value)}`).join("");
  const labels = new Set([by, ...nodes.flatMap((node) => Object.keys(node.labels))]);
  return h(
    "div",
    null,
    h(PageHead, { title: "Forecast", command: `novacron forecast${command}` }),
    h(
      "div",
      { class: "questions" },
      h(SelectField, {
        label: "Nodes",
        value: by,
        options: [...labels.add("")]
          .sort()
          .map((value) => ({ value, label: value ? `by ${value}` : "all nodes" })),
        onChange: (value) => setQuery({ by: value }),
      }),
      h(WhatIf, { key: `${add} ${flavor} ${on}`, question }),
    ),
    h(Unanswered, { problem, retry: reload }),
    !data && !problem && h(Loading, {}),
    data && h(Forecasts, { answer: data, question }),
  );
}

/** @param {{question: Question}} props */
function WhatIf({ question }) {
  const [draft, setDraft] = useState(question);
  const flavors = choices("flavor");
  const flavor = draft.flavor || (flavors[0]?.value ?? "");
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    if (flavor) setQuery({ add: draft.add, flavor, on: draft.on });
  };
  return h(
    "form",
    { onSubmit: submit },
    h(TextField, {
      label: "What if: additional VMs",
      type: "number",
      min: 1,
      placeholder: "count",
      required: true,
      value: draft.add,
      onChange: (add) => setDraft({ ...draft, add }),
    }),
    h(SelectField, {
      label: "Flavor",
      value: flavor,
      options: flavors,
      onChange: (value) => setDraft({ ...draft, flavor: value }),
    }),
    h(TextField, {
      label: "Date (default: today)",
      type: "date",
      value: draft.on,
      onChange: (on) => setDraft({ ...draft, on }),
    }),
    h(Button, { type: "submit", not: flavor ? "" : "add a flavor first" }, "Simulate"),
    (question.add || question.flavor || question.on) &&
      h(Button, { onClick: () => setQuery({ add: "", flavor: "", on: "" }) }, "Reset"),
  );
}

/** @param {{answer: ForecastsView, question: Question}} props */
function Forecasts({ answer, question }) {
  const [count, setCount] = useState(SHOWN_STEP);
  const { forecasts, notes, made_on: today } = answer;
  const said = notes.map((text) => h("p", { class: "quiet" }, h(Words, { text })));
  if (!forecasts.length) {
    return h(
      Empty,
      null,
      "No capacity data yet. Forecasts appear once nodes have reported their capacity.",
    );
  }
  const { look, text } = verdictOf(answer);
  const planned = question.add && `With ${counted(Number(question.add), "more VM")}: `;
  return [
    h(Band, { look }, h("strong", null, planned, text), said),
    forecasts.slice(0, count).map((each) =>
      h(ForecastCard, {
        key: [each.group, each.resource, each.pool, each.shared].join(),
        forecast: each,
        today,
      }),
    ),
    forecasts.length > count &&
      h(
        "p",
        { class: "more" },
        h(
          Button,
          { onClick: () => setCount(count + SHOWN_STEP) },
          `Show more of ${forecasts.length}`,
        ),
      ),
    answer.cpu_use.length > 0 && h(CpuUse, { groups: answer.cpu_use }),
  ];
}

/** @param {{groups: readonly CpuUseOfNodes[]}} props */
function CpuUse({ groups }) {
  return h(
    Card,
    { title: "CPU use in the last four weeks" },
    h(
      Table,
      { label: "CPU use", titles: ["Nodes", "Average", "15-minute peaks", "Data coverage"] },
      groups.map((each) =>
        h(
          "tr",
          null,
          h("td", null, each.group || "all"),
          h("td", null, each.mean_percent === null ? "–" : `${Math.round(each.mean_percent)} %`),
          h(
            "td",
            null,
            each.busiest.map(({ at, percent }) =>
              h("div", null, `${Math.round(percent)} % at ${minute(at)}`),
            ),
          ),
          h(
            "td",
            null,
            `${counted(Math.round(each.hours), "hour")} from ${each.nodes_read} of ` +
              `${counted(each.nodes, "node")}`,
          ),
        ),
      ),
    ),
  );
}
