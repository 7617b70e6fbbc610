/** Costs: what a month has cost, and the price lists. */

import { h, useState } from "../../vendor/ui.js";
import { tenant as chosen } from "../core/api.js";
import { isMonth, monthName, monthsLater, thisMonth } from "../core/calendar.js";
import { slowNow } from "../core/clock.js";
import { quoted } from "../core/format.js";
import { useRead } from "../core/read.js";
import { place, setQuery } from "../core/router.js";
import { me, seesCell } from "../core/session.js";
import { table } from "../core/store.js";
import { Button } from "../parts/button.js";
import { download } from "../parts/download.js";
import { SelectField, TextField } from "../parts/fields.js";
import { attempt } from "../parts/notices.js";
import { Card, Loading, PageHead, Tabs } from "../parts/page.js";
import { Unanswered } from "../parts/unanswered.js";
import { Budget } from "./costs/budget.js";
import { AddPriceList, PriceLists, priceListChange } from "./costs/price_lists.js";
import { Charges, Gaps, Lines, Total } from "./costs/report.js";

/** @typedef {{month: string, by: string, split: string}} Question */
/** `tenant` is "*" for all of them, or else the chosen one counts. @typedef {{question: Question, tenant?: string}} Props */

const TABS = [
  { id: "report", label: "Report", href: "/costs" },
  { id: "prices", label: "Price lists", href: "/costs?tab=prices" },
];
const VIEWS = { tenant: "Tenant", vm: "VM and volume", flavor: "Flavor", day: "Day" };
/** A month that lasts is read again this often. */
const FRESH_MS = 300_000;

export default function Costs() {
  const { query } = place.value;
  const open = query.get("tab") === "prices" ? "prices" : "report";
  const asked = query.get("month") ?? "";
  const tenant = isOfAll(query.get("of")) ? "*" : undefined;
  const question = {
    month: isMonth(asked) ? asked : thisMonth(),
    by: query.get("by") || (tenant ? "tenant" : "vm"),
    split: (tenant && query.get("split")) ?? "",
  };
  return h(
    "div",
    { class: "costs" },
    open === "prices"
      ? h(PageHead, {
          title: "Costs",
          command: "novacron price-list ls",
          actions: h(AddPriceList, {}),
        })
      : h(PageHead, {
          title: "Costs",
          command: commandOf({ question, tenant }),
          actions: h(Export, { question, tenant }),
        }),
    h(Tabs, { tabs: TABS, open, label: "Costs" }),
    open === "prices" ? h(PriceLists, {}) : h(Report, { question, tenant }),
  );
}

/** Cluster roles see all tenants until they choose one. @param {string | null} of */
function isOfAll(of) {
  return seesCell.value && (chosen.value === "*" || (of ? of === "all" : !chosen.value));
}

/** @param {Props} props */
function commandOf({ question, tenant }) {
  const options = Object.entries(question).filter(([, value]) => value);
  return `novacron cost show${tenant ? " --all-tenants" : ""}${options.map(([name, value]) => ` --${name} ${quoted(value)}`).join("")}`;
}

/** @param {Props} props */
function Export({ question, tenant }) {
  const name = `novacron-costs-${question.month}-by-${question.by.replace(":", "-")}.csv`;
  const save = () =>
    attempt("Download the costs", () => download(name, "/costs/export", question, tenant));
  return h(Button, { onClick: save }, "Download CSV");
}

/** @param {Props} props */
function Report({ question, tenant }) {
  const inputs = [priceListChange(), Math.floor(slowNow.value / FRESH_MS)];
  const { data: report, problem, reload } = useRead("/costs", inputs, { query: question, tenant });
  return [
    h(
      "div",
      { class: "questions" },
      h(Month, { month: question.month }),
      seesCell.value &&
        chosen.value !== "*" &&
        h(SelectField, {
          label: "Scope",
          value: tenant ? "all" : "one",
          options: [
            { value: "all", label: "All tenants" },
            {
              value: "one",
              label: `Tenant ${chosen.value || (me.value?.tenant_name ?? "default")}`,
            },
          ],
          onChange: (of) => setQuery({ of }),
        }),
      h(View, { by: question.by }),
      tenant && h(Split, { key: question.split, split: question.split }),
    ),
    h(Unanswered, { problem, retry: reload }),
    !report && !problem && h(Loading, {}),
    report && [
      h(Gaps, { report }),
      h(
        Card,
        null,
        h(
          "div",
          { class: "columns" },
          h("div", null, h(Total, { report })),
          !tenant && h(Budget, { report }),
        ),
        h(Lines, { report }),
      ),
      h(Charges, { report }),
    ],
  ];
}

/** @param {{month: string}} props */
function Month({ month }) {
  /** @param {number} count */
  const step = (count) => () => setQuery({ month: monthsLater(month, count) });
  const not = month < thisMonth() ? "" : "the next month has not begun";
  return h(
    "div",
    { class: "buttons month" },
    h(Button, { icon: "left", label: "Previous month", onClick: step(-1) }),
    h("h2", { "aria-live": "polite" }, monthName(month)),
    h(Button, { icon: "right", label: "Next month", not, onClick: step(1) }),
  );
}

/** @param {{by: string}} props */
function View({ by }) {
  const labels = table("vm")
    .all()
    .flatMap((vm) => Object.keys(vm.labels).map((key) => `label:${key}`));
  const others = [...new Set([...labels, by])].filter((each) => !(each in VIEWS)).sort();
  return h(SelectField, {
    label: "Group by",
    value: by,
    options: [
      ...Object.entries(VIEWS).map(([value, label]) => ({ value, label })),
      ...others.map((value) => ({ value, label: value.replace("label:", "Label ") })),
    ],
    onChange: (value) => setQuery({ by: value }),
  });
}

/** @param {{split: string}} props */
function Split({ split }) {
  const [draft, setDraft] = useState(split);
  /** @param {Event} event */
  const submit = (event) => {
    event.preventDefault();
    setQuery({ split: draft.trim() });
  };
  return h(
    "form",
    { onSubmit: submit },
    h(TextField, {
      label: "Invoice amount to split",
      placeholder: "such as 4200",
      value: draft,
      onChange: setDraft,
    }),
    h(Button, { type: "submit" }, "Split"),
  );
}
