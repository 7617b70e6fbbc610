/** Admission rules: their list, and the forms that add and change them and exempt VMs. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { counted, fullTime, quoted, sentence } from "../../core/format.js";
import { forbidden } from "../../core/session.js";
import { tables } from "../../core/store.js";
import { Button } from "../../parts/button.js";
import { choices, openForm } from "../../parts/form.js";
import { attempt } from "../../parts/notices.js";
import { Band, Facts } from "../../parts/page.js";
import { editable, textColumn, WIDE_PX } from "../networks/details.js";
import { firstViolations, SHOWN_MAX, summaryOf } from "./report.js";

/** @import { AdmissionRuleView, ExemptionView } from "../../api" */

const NAMES_SHOWN = 10;
const MODES = [
  { value: "audit", label: "audit: only report violations" },
  { value: "warn", label: "warn: also warn of new violations" },
  { value: "deny", label: "deny: refuse new violations" },
];

const refresh = () => void tables["admission-rule"].refresh();

const KIND = editable({
  id: "admission-rule",
  title: "Admission rules",
  noun: "admission rule",
  about: "An admission rule is a condition that VMs must meet, such as having an owner.",
  columns: [
    textColumn("Mode", (/** @type {AdmissionRuleView} */ rule) => rule.mode),
    textColumn("Tenant", (rule) => rule.of_tenant ?? "all", WIDE_PX),
    {
      ...textColumn("Expression", (rule) => rule.expression, WIDE_PX),
      width: "minmax(120px, 5fr)",
    },
    textColumn("Exemptions", (rule) => `${rule.exemptions.length}`, 700),
  ],
  make: () => edit(),
  edit,
  lost: (rule) => `VMs are not affected. It has ${counted(rule.exemptions.length, "exemption")}.`,
  warnings: (rule) => rule.warnings,
  details: (rule) =>
    h(Facts, {
      facts: [
        ["Mode", rule.mode],
        ["Tenant", rule.of_tenant ?? "all"],
        ["Expression", h("code", null, rule.expression)],
        ["Message", rule.message],
        ["Exemptions", rule.exemptions.length ? rule.exemptions.map(exemptionOf(rule)) : "none"],
      ],
    }),
});

/** @type {typeof KIND} */
export const ADMISSION_RULE = {
  ...KIND,
  more: (rule) => [
    ...(KIND.more?.(rule) ?? []),
    {
      label: "Exempt a VM…",
      not: forbidden("admission-rules:write"),
      run: () => exempt(rule.name),
    },
  ],
};

/** @param {AdmissionRuleView} rule */
function exemptionOf(rule) {
  return (/** @type {ExemptionView} */ { vm, vm_name, tenant_name, until, by, reason }) => {
    const path = /** @type {const} */ (`/admission-rules/${rule.id}/exemptions/${vm}`);
    const revoke = () => send("DELETE", path, undefined, { tenant: tenant_name }).then(refresh);
    const onClick = () => attempt("Revoke the exemption", revoke);
    const not = forbidden("admission-rules:write");
    return h(
      "p",
      { key: vm },
      `${tenant_name}/${vm_name} until ${fullTime(until)}, by ${by}: ${reason} `,
      h(Button, { not, onClick, label: `Revoke the exemption of ${vm_name}` }, "Revoke"),
    );
  };
}

/** Open the form for a new or an existing rule. @param {AdmissionRuleView} [rule] */
function edit(rule) {
  const verb = rule ? "Save" : "Add";
  openForm({
    title: rule ? `Edit ${rule.name}` : "Add admission rule",
    verb: "Check",
    values: rule ?? { mode: "audit" },
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"], when: () => !rule },
      {
        name: "expression",
        label: "Expression",
        hint: "In CEL; must be true of every VM, such as 'owner' in vm.labels",
        required: true,
      },
      { name: "message", label: "Message", hint: "Tells users what to do.", required: true },
      { name: "mode", label: "Mode", type: "choice", options: MODES },
      {
        name: "of_tenant",
        label: "Tenant",
        type: "choice",
        options: () => choices("tenant", "all tenants"),
        when: () => !rule,
      },
    ],
    command: ({ name, expression = "", message = "", mode, of_tenant }) =>
      [
        `novacron admission-rule ${rule ? "set" : "create"} ${quoted(name || "NAME")}`,
        `${rule ? "--expression " : ""}${quoted(expression)} --message ${quoted(message)}`,
        `--mode ${mode}${of_tenant && !rule ? ` --of-tenant ${of_tenant}` : ""}`,
      ].join(" "),
    async confirm({ name, expression, of_tenant }) {
      const check = { expression, of_tenant: of_tenant || null, limit: SHOWN_MAX };
      const report = await firstViolations((cursor) =>
        send("POST", "/admission-rules/actions/check", { ...check, cursor }),
      );
      const names = report.items
        .slice(0, NAMES_SHOWN)
        .map(({ vm_name, error }) => (error ? `${vm_name} (unknown: ${error})` : vm_name));
      const text = [
        report.warnings.map((warning) => h(Band, { look: "warn" }, sentence(warning))),
        h("p", null, summaryOf(report, of_tenant ? `tenant ${of_tenant}` : "all tenants")),
        h("p", null, names.join(", "), report.items.length > NAMES_SHOWN && ", …"),
      ];
      return { title: `${verb} ${name}?`, text, verb };
    },
    send: ({ name, expression, message, mode, of_tenant }, key) => {
      const patch = { expression, message, mode };
      return rule
        ? send("PATCH", `/admission-rules/${rule.id}`, patch, { key })
        : send(
            "POST",
            "/admission-rules",
            { ...patch, name, of_tenant: of_tenant || null },
            { key },
          );
    },
    after: refresh,
  });
}

/**
 * @param {string} rule its name
 * @param {{vm_name: string, tenant_name: string}} [violation]
 * @param {() => void} [after]
 */
export function exempt(rule, violation, after = refresh) {
  openForm({
    title: `Exempt a VM from ${rule}`,
    verb: "Exempt",
    text: "The VM stays in the report, as exempt.",
    values: { vm: violation?.vm_name },
    fields: [
      { name: "vm", label: "VM", required: true },
      { name: "until", label: "Until", type: "datetime-local", required: true },
      { name: "reason", label: "Reason", required: true },
    ],
    send: ({ vm, until, reason }, key) => {
      const body = { vm, until: new Date(until).toISOString(), reason };
      const options = { key, tenant: violation?.tenant_name };
      return send("POST", `/admission-rules/${segment(rule)}/actions/exempt`, body, options);
    },
    after,
  });
}
