/** Backup plans: which VMs are backed up, when, where to, and what is kept. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { sentence } from "../../core/format.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Badge, Labels } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { choices, labelsOf, numberOf, openForm, timeOf } from "../../parts/form.js";
import { listing } from "../../parts/listing.js";
import { attempt } from "../../parts/notices.js";
import { ask, openMenu } from "../../parts/overlay.js";
import { Card, Empty } from "../../parts/page.js";
import { answerOf } from "./answer.js";

/** @import { BackupPlanView, Keep, Schedule } from "../../api" */

const DAYS = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];
const KEPT = /** @type {const} */ (["last", "daily", "weekly", "monthly"]);

export function Plans() {
  const plans = table("backup-plan");
  const not =
    forbidden("backup-plans:write") ||
    (table("backup-target").all().length ? "" : "a plan needs a target: create one first");
  const add = h(
    Button,
    { look: "primary", icon: "plus", not, onClick: () => edit(null) },
    "Add plan",
  );
  return h(
    Card,
    { title: "Backup plans", actions: add },
    listing({
      answer: answerOf(plans),
      label: "Backup plans",
      head: ["Plan", "VMs in cluster", "Schedule", "Targets", "Retention", ""],
      empty: h(Empty, null, "A backup plan backs up VMs on a schedule and prunes old backups."),
      row: (plan) => [
        [plan.name, plan.paused && [" ", h(Badge, { look: "warn", icon: "pause" }, "Paused")]],
        [`${plan.vms} `, selectorOf(plan)],
        timesOf(plan.schedule),
        plan.target_names.join(", "),
        keptOf(plan.keep),
        h(
          "span",
          { class: "buttons" },
          h(Button, {
            look: "quiet",
            icon: "more",
            opens: true,
            label: `Actions for ${plan.name}`,
            onClick: (event) => openMenu(event, itemsFor(plan), plan.name),
          }),
        ),
      ],
    }),
  );
}

/** @param {BackupPlanView} plan */
function selectorOf(plan) {
  const tenants = plan.tenant_names.map((name) => `tenant ${name}`);
  if (!tenants.length && !Object.keys(plan.labels).length) return "(all VMs)";
  return [h(Labels, { labels: plan.labels }), tenants.join(", ")];
}

/** @param {Schedule} schedule */
function timesOf({ at, days, timezone }) {
  return `${days.length ? days.map(sentence).join(", ") : "Daily"} at ${at.join(", ")} ${timezone}`;
}

/** @param {Keep} keep */
function keptOf(keep) {
  return KEPT.filter((name) => keep[name])
    .map((name) => `${keep[name]} ${name}`)
    .join(", ");
}

/** @param {BackupPlanView} plan @returns {import("../../parts/overlay.js").Item[]} */
function itemsFor(plan) {
  const not = forbidden("backup-plans:write");
  const path = `/backup-plans/${segment(plan.id)}`;
  const verb = plan.paused ? "Resume" : "Pause";
  return [
    { label: "Edit…", not, run: () => edit(plan) },
    {
      label: verb,
      icon: plan.paused ? "run" : "pause",
      not,
      run: () => {
        const key = newKey();
        return attempt(`${verb}: ${plan.name}`, () =>
          send("PATCH", path, { paused: !plan.paused }, { key }),
        );
      },
    },
    {
      label: "Delete…",
      icon: "cross",
      danger: true,
      not,
      run: () => {
        const key = newKey();
        ask({
          title: `Delete the plan ${plan.name}?`,
          text: "Existing backups are kept until you delete them.",
          verb: "Delete",
          run: () => send("DELETE", path, undefined, { key }),
        });
      },
    },
  ];
}

/** Open the form for a new plan, or for one that exists. @param {BackupPlanView | null} plan */
export function edit(plan) {
  const tenants = plan?.tenants.length
    ? `these tenants: ${plan.tenant_names.join(", ")}`
    : "all tenants";
  openForm({
    title: plan ? `Edit ${plan.name}` : "Add plan",
    verb: plan ? "Save" : "Add",
    text: `This plan applies to matching VMs of ${tenants}.`,
    values: plan ? valuesOf(plan) : NEW(),
    fields: [...(plan ? [] : [{ name: "name", label: "Name", required: true }]), ...FIELDS],
    send: (values, key) =>
      plan
        ? send("PATCH", `/backup-plans/${segment(plan.id)}`, orderOf(values), { key })
        : send("POST", "/backup-plans", { name: values.name, ...orderOf(values) }, { key }),
  });
}

/** @type {import("../../parts/form.js").FormField[]} */
const FIELDS = [
  {
    name: "targets",
    label: "Targets",
    type: "chips",
    options: () => choices("backup-target"),
    hint: "Each target gets an independent copy.",
  },
  {
    name: "labels",
    label: "VM labels",
    hint: "For example tier=gold. Leave empty for all VMs.",
  },
  { name: "at", label: "Start times", pointer: "/schedule/at", hint: "Example: 02:00 14:00" },
  {
    name: "days",
    label: "Days of week",
    type: "chips",
    pointer: "/schedule/days",
    options: DAYS.map((day) => ({ value: day, label: sentence(day) })),
    hint: "Leave empty for every day.",
  },
  { name: "timezone", label: "Time zone", pointer: "/schedule/timezone" },
  ...KEPT.map((name) => ({
    name,
    label: name === "last" ? "Keep last" : `Keep ${name}`,
    type: /** @type {const} */ ("number"),
    pointer: name === "last" ? ["/keep/last", "/keep"] : `/keep/${name}`,
  })),
  {
    name: "alarm",
    label: "Alert if no valid backup for (hours)",
    type: "number",
    pointer: "/alarm_h",
  },
  {
    name: "verify",
    label: "Verification interval in days",
    type: "number",
    pointer: "/verify_days",
    hint: "The latest backups are verified. 0 disables verification.",
  },
  {
    name: "boot",
    label: "Also run a boot test in an isolated network",
    type: "check",
    when: ({ verify }) => Number(verify) > 0,
  },
];

function NEW() {
  const { timeZone } = Intl.DateTimeFormat().resolvedOptions();
  const targets = choices("backup-target").map((each) => each.value);
  const keep = { last: 3, daily: 7, weekly: 4, monthly: 6 };
  const schedule = { at: "01:00", days: [], timezone: timeZone };
  return { targets: targets.slice(0, 1), ...schedule, ...keep, alarm: 50, verify: 0 };
}

/** @param {BackupPlanView} plan */
function valuesOf(plan) {
  const { at, days, timezone } = plan.schedule;
  return {
    targets: plan.target_names,
    labels: Object.entries(plan.labels)
      .map((pair) => pair.join("="))
      .join(" "),
    at: at.join(" "),
    days,
    timezone,
    ...plan.keep,
    alarm: plan.alarm_h,
    verify: plan.verify_days,
    boot: plan.boot,
  };
}

/** @param {import("../../parts/form.js").Values} values */
function orderOf(values) {
  const verify = numberOf(values.verify) ?? 0;
  return {
    targets: values.targets ?? [],
    labels: labelsOf(values.labels),
    schedule: {
      at: (values.at ?? "")
        .split(/[\s,]+/)
        .filter(Boolean)
        .map(timeOf),
      days: values.days ?? [],
      timezone: (values.timezone ?? "").trim(),
    },
    keep: Object.fromEntries(KEPT.map((name) => [name, numberOf(values[name]) ?? 0])),
    alarm_h: numberOf(values.alarm),
    verify_days: verify,
    boot: verify > 0 && !!values.boot,
  };
}
