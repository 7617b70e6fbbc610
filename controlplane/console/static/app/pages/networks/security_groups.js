/** Security groups: their columns and the rule editor. */

import { h, useState } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { Button } from "../../parts/button.js";
import { errorAt, TextField, withValue } from "../../parts/fields.js";
import { rulesText, useCutOff } from "../../parts/firewall.js";
import { choices } from "../../parts/form.js";
import { openDialog } from "../../parts/overlay.js";
import { FormDialog } from "../vm/form_dialog.js";
import { editable, textColumn, vmCount, WIDE_PX } from "./details.js";

/** @import { SecurityGroupView } from "../../api" */
/** @import { ApiProblem } from "../../core/api.js" */
/** @typedef {{protocol: string, ports: string, peer: string}} Rule */

const PROTOCOLS = {
  tcp: "TCP",
  udp: "UDP",
  ping: "Ping",
  icmp: "ICMP",
  vrrp: "VRRP",
  esp: "ESP",
  any: "Any",
};
const POINTERS = ["/name", "/description", "/allow", "/allow_out", "/add", "/add_out"];
const PEERS = "rule-peers";

/** @type {import("../library/kind.js").Kind<SecurityGroupView>} */
export const SECURITY_GROUP = editable({
  id: "security-group",
  title: "Security groups",
  noun: "security group",
  about:
    "A security group is a list of firewall rules. A NIC drops what none of its groups allows.",
  columns: [
    textColumn("Inbound", (row) => rulesText(row.allow)),
    textColumn("Outbound", (row) => rulesText(row.allow_out), WIDE_PX),
    textColumn("Description", (row) => row.description, 2 * WIDE_PX - 300),
    {
      id: "vms",
      title: "VMs",
      width: "56px",
      right: true,
      cell: (row) => vmCount("security-group", row),
    },
  ],
  warnings: (row) => row.warnings,
  lost: () => "A group can be deleted only if no NIC and no other group refers to it.",
  make: () => void openDialog((close) => h(GroupDialog, { close })),
  edit: (group) => void openDialog((close) => h(GroupDialog, { group, close })),
});

/** @param {{group?: SecurityGroupView, close: () => void}} props */
function GroupDialog({ group, close }) {
  const [name, setName] = useState("");
  const [description, setDescription] = useState(group?.description ?? "");
  const [inbound, setInbound] = useState((group?.allow ?? []).map(ruleOf));
  const [outbound, setOutbound] = useState((group?.allow_out ?? ["any"]).map(ruleOf));
  const [allow, allowOut] = [inbound.flatMap(textsOf), outbound.flatMap(textsOf)];
  // Only the differences are sent, so that the rules that others add meanwhile stay.
  const patch = {
    ...(description === group?.description ? {} : { description }),
    add: without(allow, group?.allow),
    add_out: without(allowOut, group?.allow_out),
    remove: without(group?.allow, allow),
    remove_out: without(group?.allow_out, allowOut),
  };
  const { save, verb, plan } = useCutOff(`/security-groups/${segment(group?.id ?? "")}`, patch);
  const order = { name, description, allow, allow_out: allowOut };
  return h(FormDialog, {
    title: group ? `Edit ${group.name}` : "Add security group",
    verb: group ? verb : "Add",
    fields: POINTERS,
    close,
    run: (key) => (group ? save(key) : send("POST", "/security-groups", order, { key })),
    draw: (problem) => [
      !group &&
        h(TextField, {
          label: "Name",
          value: name,
          error: errorAt(problem, "/name"),
          autofocus: true,
          onChange: setName,
        }),
      h(TextField, {
        label: "Description",
        value: description,
        error: errorAt(problem, "/description"),
        onChange: setDescription,
      }),
      h(Rules, {
        direction: "Inbound",
        peer: "source",
        rules: inbound,
        errors: errorsOf(problem, "", patch.add),
        onChange: setInbound,
      }),
      h(Rules, {
        direction: "Outbound",
        peer: "destination",
        rules: outbound,
        errors: errorsOf(problem, "_out", patch.add_out),
        onChange: setOutbound,
      }),
      h(
        "datalist",
        { id: PEERS },
        choices("security-group").map(({ value }) => h("option", { value })),
      ),
      h(
        "p",
        { class: "quiet" },
        "A source or destination is a subnet such as 10.0.0.0/8 or, in overlay networks, a " +
          "security group. Replies always pass. Changes apply at once, also to running VMs.",
      ),
      plan,
    ],
  });
}

/**
 * @param {{direction: string, peer: string, rules: Rule[], errors: string[],
 *   onChange: (rules: Rule[]) => void}} props
 */
function Rules({ direction, peer, rules, errors, onChange }) {
  const rows = rules.map((rule, index) => {
    const name = `${direction} rule ${index + 1}`;
    /** @param {keyof Rule} field @param {string} label */
    const control = (field, label) => ({
      value: rule[field],
      "aria-label": `${name}: ${label}`,
      autocomplete: "off",
      onInput: withValue((value) => onChange(rules.with(index, { ...rule, [field]: value }))),
    });
    const options = Object.entries(PROTOCOLS).map(([value, label]) =>
      h("option", { value }, label),
    );
    const ports = hasPorts(rule) ? { placeholder: "all ports" } : { value: "", disabled: true };
    const remove = () => onChange(rules.toSpliced(index, 1));
    return h(
      "div",
      { class: "rule" },
      h("select", control("protocol", "protocol"), options),
      h("input", { ...control("ports", "ports"), ...ports }),
      h("input", { ...control("peer", peer), placeholder: `any ${peer}`, list: PEERS }),
      h(Button, { look: "quiet", icon: "cross", label: `Remove ${name}`, onClick: remove }),
    );
  });
  const add = () => onChange([...rules, ruleOf("tcp")]);
  return h(
    "div",
    { class: "field", role: "group", "aria-label": `${direction} rules` },
    h("span", { class: "field-name" }, `${direction} rules`),
    rows.length ? rows : h("span", { class: "field-hint" }, "Nothing is allowed."),
    errors.map((error) => h("span", { class: "field-error", role: "alert" }, error)),
    h(
      "div",
      null,
      h(Button, { icon: "plus", onClick: add }, `Add ${direction.toLowerCase()} rule`),
    ),
  );
}

/** @param {string} text such as tcp:22@10.0.0.0/8 @returns {Rule} */
function ruleOf(text) {
  const [service = "", peer = ""] = text.split("@");
  const [protocol = "", ports = ""] = service.split(":");
  return { protocol, ports, peer };
}

/** Return a rule's text for each port of a list such as "80, 443". @param {Rule} rule */
function textsOf(rule) {
  const ports = (hasPorts(rule) && rule.ports.match(/[^\s,]+/g)?.map((port) => `:${port}`)) || [""];
  const peer = rule.peer.trim() && `@${rule.peer.trim()}`;
  return ports.map((port) => `${rule.protocol}${port}${peer}`);
}

/** @param {Rule} rule */
function hasPorts({ protocol }) {
  return protocol === "tcp" || protocol === "udp";
}

/** @param {string[]} [texts] @param {string[]} [others] */
function without(texts = [], others = []) {
  return texts.filter((text) => !others.includes(text));
}

/**
 * Return the errors of one direction, each after the rule that it is about.
 * @param {ApiProblem | null} problem
 * @param {string} suffix of the direction's fields
 * @param {string[]} sent
 */
function errorsOf(problem, suffix, sent) {
  return (problem?.errors ?? []).flatMap(({ pointer, message }) => {
    const [, field, index] = pointer.split("/");
    if (field !== `allow${suffix}` && field !== `add${suffix}`) return [];
    return [index ? `${sent[Number(index)] ?? "a removed rule"}: ${message}` : message];
  });
}
