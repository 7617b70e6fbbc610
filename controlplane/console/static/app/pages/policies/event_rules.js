/** Event rules: their list, their logs, and the form that adds and changes them. */

import { h } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { fullTime } from "../../core/format.js";
import { forbidden } from "../../core/session.js";
import { tables } from "../../core/store.js";
import { choices, openForm } from "../../parts/form.js";
import { ask } from "../../parts/overlay.js";
import { Facts } from "../../parts/page.js";
import { editable, textColumn, WIDE_PX } from "../networks/details.js";

/** @import { EventRuleView } from "../../api" */

const ACTIONS = ["cordon", "drain", "snapshot", "backup"];
const DISABLED = "it has exceeded its hourly limit, and takes no action until it is enabled again";

const refresh = () => void tables["event-rule"].refresh();

const KIND = editable({
  id: "event-rule",
  title: "Event rules",
  noun: "event rule",
  about: "An event rule cordons or drains an event's node, or snapshots or backs up its VM.",
  columns: [
    textColumn("State", (/** @type {EventRuleView} */ rule) => rule.state),
    textColumn("On", (rule) => rule.on.join(", "), WIDE_PX),
    { ...textColumn("If", (rule) => rule.condition, 700), width: "minmax(120px, 4fr)" },
    textColumn("Action", (rule) => rule.action),
  ],
  make: () => edit(),
  edit,
  lost: () => "Nodes that it has cordoned stay cordoned.",
  warnings: (rule) => [...(rule.state === "disabled" ? [DISABLED] : []), ...rule.warnings],
  details: (rule) =>
    h(Facts, {
      facts: [
        ["State", rule.state],
        ["On", rule.on.join(", ")],
        ["If", h("code", null, rule.condition)],
        ["Action", rule.target ? `${rule.action} to ${rule.target}` : rule.action],
        ["Log", rule.log.length ? rule.log.map(logLine).reverse() : "No event has matched."],
      ],
    }),
});

/** @type {typeof KIND} */
export const EVENT_RULE = {
  ...KIND,
  more: (rule) => {
    const isOn = rule.state === "enabled";
    const verb = isOn ? "Disable" : "Enable";
    const run = () =>
      ask({
        title: `${verb} ${rule.name}?`,
        text: isOn
          ? "The rule will only log what it would do."
          : `The rule will take the action ${rule.action} for each matching event.`,
        isFinal: false,
        verb,
        run: () =>
          send("POST", `/event-rules/${rule.id}/actions/${isOn ? "disable" : "enable"}`).then(
            refresh,
          ),
      });
    const toggle = { label: `${verb}…`, not: forbidden("event-rules:write"), run };
    return [...(KIND.more?.(rule) ?? []), toggle];
  },
};

/** @param {EventRuleView["log"][number]} entry */
function logLine({ at, event, object, object_name, outcome, detail }) {
  const parts = [`${event} ${object_name || object}`, outcome.replace("_", " "), detail];
  return h("div", null, `${fullTime(at)} · ${parts.filter(Boolean).join(": ")}`);
}

/** Open the form for a new or an existing rule. @param {EventRuleView} [rule] */
function edit(rule) {
  openForm({
    title: rule ? `Edit ${rule.name}` : "Add event rule",
    verb: rule ? "Save" : "Add",
    text: !rule && "A new rule only logs what it would do, until you enable it.",
    values: rule ? { ...rule, on: rule.on.join(" ") } : { action: "cordon" },
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"], when: () => !rule },
      { name: "on", label: "Event kinds", hint: "such as alert.fired node.*", required: true },
      {
        name: "condition",
        label: "Condition",
        hint: "Optional; in CEL, such as event.data.rule == 'hardware_failing'",
      },
      {
        name: "action",
        label: "Action",
        type: "choice",
        options: ACTIONS.map((action) => ({ value: action, label: action })),
        when: () => !rule,
      },
      {
        name: "target",
        label: "Backup target",
        type: "choice",
        options: () => choices("backup-target", "that of the VM's plan"),
        when: ({ action }) => !rule && action === "backup",
      },
    ],
    send: ({ name, on, condition, action, target }, key) => {
      const kinds = on.split(/[\s,]+/).filter(Boolean);
      const patch = { on: kinds, condition: condition?.trim() || "true" };
      if (rule) return send("PATCH", `/event-rules/${rule.id}`, patch, { key });
      const body = { ...patch, name, action, target: (action === "backup" && target) || null };
      return send("POST", "/event-rules", body, { key });
    },
    after: refresh,
  });
}
