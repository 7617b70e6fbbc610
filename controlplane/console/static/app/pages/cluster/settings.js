/** The cluster's settings, each with its default and its reason. */

import { h } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { sentence } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { listing } from "../../parts/listing.js";
import { Card, Empty, Facts, Loading, ProblemBand } from "../../parts/page.js";
import { Certificate } from "./certificate.js";

/** @import { LimitView, SettingsView } from "../../api" */

export function Settings() {
  const answer = useRead("/cluster/settings");
  const { data: settings, problem, reload } = answer;
  if (!settings) return problem ? h(ProblemBand, { problem, retry: reload }) : h(Loading, {});
  const not = forbidden("cluster:write");
  return [
    h(
      Card,
      {
        key: "cpu",
        title: "Default CPU model",
        actions: h(Button, { not, onClick: () => changeModel(settings, reload) }, "Edit"),
      },
      h(Facts, {
        facts: [
          ["Model", settings.cpu_model || "not set: the oldest model is used"],
          ["Best common model", settings.cpu_baseline],
          ["Limited by", settings.cpu_lowered_by.join(", ")],
          ["Unsupported on", settings.cpu_lacking.join(", ")],
          [
            "Pending restart",
            settings.restart_count
              ? `${settings.restart_count} VMs get a better CPU once they are stopped and started`
              : "",
          ],
        ],
      }),
    ),
    // A replica of 0.5 has no such settings.
    settings.trusted_proxies && h(ProxySettings, { key: "proxy", settings, not, reload }),
    h(Certificate, { key: "certificate", url: settings.public_url, not }),
    settings.webhook_hosts && h(WebhookHosts, { key: "webhooks", settings, not, reload }),
    h(
      Card,
      { key: "limits", title: "Timeouts and limits" },
      listing({
        answer: { data: { items: settings.limits }, problem: null, reload },
        label: "Limits",
        head: ["Setting", "Value", "Default", "Description", ""],
        empty: h(Empty, null, "No settings."),
        row: (limit) => [
          h("code", null, limit.name),
          h("span", { class: limit.value === limit.default ? "" : "warn" }, shown(limit.value)),
          shown(limit.default),
          limit.reason,
          h(Button, { not, onClick: () => changeLimit(limit, reload) }, "Edit"),
        ],
      }),
    ),
  ];
}

/** @param {{settings: SettingsView, not: string, reload: () => unknown}} props */
function ProxySettings({ settings, not, reload }) {
  return h(
    Card,
    {
      title: "Public URL and proxies",
      actions: h(Button, { not, onClick: () => changeProxy(settings, reload) }, "Edit"),
    },
    h(Facts, {
      facts: [
        ["Public URL", settings.public_url || "none: each replica uses its own address"],
        ["Trusted proxies", settings.trusted_proxies.join(", ") || "none"],
      ],
    }),
  );
}

/** @param {SettingsView} settings @param {() => unknown} reload */
function changeProxy(settings, reload) {
  openForm({
    title: "Public URL and proxies",
    verb: "Save",
    values: { url: settings.public_url, proxies: settings.trusted_proxies.join(" ") },
    text:
      "Links, consoles, SSO and alerts use this URL. If you change it, also update your " +
      "identity providers.",
    fields: [
      {
        name: "url",
        label: "Public URL",
        hint: "Example: https://cloud.example.com",
        pointer: "/proxy/public_url",
      },
      {
        name: "proxies",
        label: "Trusted proxies",
        hint: "Addresses or subnets from which X-Forwarded-For is trusted.",
        pointer: "/proxy/trusted_proxies",
      },
    ],
    send: ({ url, proxies }, key) => {
      const trusted = proxies.split(/[\s,]+/).filter(Boolean);
      const proxy = { public_url: url.trim(), trusted_proxies: trusted };
      return send("PATCH", "/cluster/settings", { proxy }, { key });
    },
    after: () => reload(),
  });
}

/** @param {{settings: SettingsView, not: string, reload: () => unknown}} props */
function WebhookHosts({ settings, not, reload }) {
  const hosts = settings.webhook_hosts.join(", ") || "none: tenants cannot have webhooks";
  return h(
    Card,
    {
      title: "Tenant webhooks",
      actions: h(Button, { not, onClick: () => changeHosts(settings, reload) }, "Edit"),
    },
    h(Facts, { facts: [["Allowed hosts", hosts]] }),
  );
}

/** @param {SettingsView} settings @param {() => unknown} reload */
function changeHosts(settings, reload) {
  openForm({
    title: "Tenant webhooks",
    verb: "Save",
    values: { hosts: settings.webhook_hosts.join(" ") },
    text:
      "Tenant webhooks can send only to these hosts. Removing a host stops deliveries to it " +
      "until you allow it again.",
    fields: [
      {
        name: "hosts",
        label: "Allowed hosts",
        hint: "Example: hooks.example.com *.example.org 10.0.0.5:8443",
        pointer: "/webhooks/hosts",
      },
    ],
    send: ({ hosts }, key) => {
      const webhooks = { hosts: hosts.split(/[\s,]+/).filter(Boolean) };
      return send("PATCH", "/cluster/settings", { webhooks }, { key });
    },
    after: () => reload(),
  });
}

/** @param {SettingsView} settings @param {() => unknown} reload */
function changeModel(settings, reload) {
  openForm({
    title: "Default CPU model",
    verb: "Save",
    values: { model: settings.cpu_model },
    text:
      "Applies at each VM's next start. Enter “auto” for the best model that all current nodes " +
      "support.",
    fields: [{ name: "model", label: "Model", pointer: "/cpu_model", required: true }],
    send: ({ model }, key) => send("PATCH", "/cluster/settings", { cpu_model: model }, { key }),
    after: () => reload(),
  });
}

/** @param {LimitView} limit @param {() => unknown} reload */
function changeLimit(limit, reload) {
  const path = limit.name.split(".");
  openForm({
    title: limit.name,
    verb: "Save",
    values: { value: limit.value },
    text: `${sentence(limit.reason)}. Leave empty for the default (${shown(limit.default)}).`,
    fields: [
      {
        name: "value",
        label: "Value",
        type: fieldType(limit),
        options: ["", ...limit.choices].map((each) => ({ value: each, label: each || "default" })),
        pointer: `/${path.join("/")}`,
      },
    ],
    send: ({ value }, key) => {
      const given = parsed(limit, `${value}`.trim());
      // The name is the path of the value in the change.
      const change = path.reduceRight(
        (inner, name) => ({ [name]: inner }),
        /** @type {any} */ (`${value}`.trim() === "" ? null : given),
      );
      return send("PATCH", "/cluster/settings", change, { key });
    },
    after: () => reload(),
  });
}

/** @param {number | string} value */
function shown(value) {
  return value === "" ? "none" : value;
}

/** @param {LimitView} limit */
function fieldType(limit) {
  if (limit.choices.length) return "choice";
  return typeof limit.default === "number" ? "number" : "text";
}

/** Returns a limit's value as a change has it. @param {LimitView} limit @param {string} text */
function parsed(limit, text) {
  if (limit.is_list) return text.split(/[\s,]+/).filter(Boolean);
  return typeof limit.default === "number" ? Number(text) : text;
}
