/** Sinks: log servers and streams of NATS that get the cluster's history. */

import { h } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { forbidden } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { choices, numberOf, openForm } from "../../parts/form.js";
import { ask, openMenu } from "../../parts/overlay.js";
import { Card, Command, Empty } from "../../parts/page.js";
import { changed, Delivery, replaySince, subscriptions, test, useDeliveries } from "./delivery.js";
import { FILTER_FIELDS, filtersOf, wordsOf } from "./words.js";

/** @import { EventSinkView } from "../../api" */
/** @import { FormField, Values } from "../../parts/form.js" */

const GIB = 1024 ** 3;

export function Sinks() {
  const not = forbidden("event-sinks:write");
  /** @param {Event} event */
  const add = (event) => openMenu(event, TYPES, "Sink type");
  return h(
    Card,
    {
      title: "Syslog and NATS",
      actions: h(
        "span",
        { class: "buttons" },
        h(Button, { icon: "plus", not, opens: true, onClick: add }, "Add sink"),
        h(Command, { text: "novacron sink ls" }),
      ),
    },
    subscriptions({
      answer: useDeliveries("/event-sinks"),
      label: "Sinks",
      head: ["Sink", "Receives", "State", ""],
      empty: h(
        Empty,
        null,
        "A sink forwards the cluster's history to a syslog server or a NATS stream.",
      ),
      row: (sink) => cellsOf(sink, not),
    }),
  );
}

/** @param {EventSinkView} sink @param {string} not */
function cellsOf(sink, not) {
  const { name, kinds, tenants, stream } = sink;
  const what = [sink.events && "events", sink.audit && "audit records"].filter(Boolean);
  const whose = tenants.length ? tenants.join(", ") : "the whole cluster";
  const entries = what.join(" and ");
  const success = stream
    ? "The stream exists and is usable."
    : "The log server received the test message.";
  const sendTest = () =>
    test(name, pathOf(sink), `${success} Pending messages are now being sent.`);
  return [
    [
      h("strong", null, name),
      h("div", { class: "quiet" }, sink.url),
      stream && h("div", { class: "quiet" }, `stream ${stream}`),
    ],
    [
      `${kinds.length ? `${entries}: ` : ""}${filtersOf(sink, `all ${entries}`)}`,
      h("div", { class: "quiet" }, `from ${whose}`),
    ],
    h(Delivery, { delivery: sink.delivery }),
    h(
      "span",
      { class: "buttons" },
      h(Button, { not, label: `Test ${name}`, onClick: sendTest }, "Test"),
      h(Button, {
        look: "quiet",
        icon: "more",
        opens: true,
        label: `Actions for ${name}`,
        onClick: (event) => openMenu(event, itemsFor(sink, not), name),
      }),
    ),
  ];
}

/** @param {EventSinkView} sink */
function pathOf(sink) {
  return `/event-sinks/${segment(sink.id)}`;
}

/**
 * @param {EventSinkView} sink
 * @param {string} not
 * @returns {import("../../parts/overlay.js").Item[]}
 */
function itemsFor(sink, not) {
  const replay = () =>
    replaySince(sink.name, (since, key) =>
      send("POST", `/event-sinks/${segment(sink.id)}/actions/replay`, { since }, { key }),
    );
  const remove = () => {
    const key = newKey();
    ask({
      title: `Delete the sink ${sink.name}?`,
      text: `Delivery stops, including pending messages.${sink.stream ? " The NATS stream is kept." : ""}`,
      verb: "Delete",
      run: () => send("DELETE", pathOf(sink), undefined, { key }).then(changed),
    });
  };
  const once = sink.stream ? "a stream receives each event only once" : "";
  return [
    { label: "Resend since…", not: not || once, run: replay },
    { label: "Delete…", icon: "cross", danger: true, not, run: remove },
  ];
}

/** @type {FormField[]} */
const SYSLOG = [
  {
    name: "only",
    label: "Receives",
    type: "choice",
    options: [
      { value: "", label: "events and audit records" },
      { value: "events", label: "only events" },
      { value: "audit", label: "only audit records" },
    ],
  },
];

/** @type {FormField[]} */
const NATS = [
  { name: "user", label: "User", hint: "only if the server requires authentication" },
  { name: "password", label: "Password", type: "password" },
  { name: "stream", label: "Stream", hint: "created if missing; default: novacron-CLUSTER-NAME" },
  {
    name: "gib",
    label: "Size limit of a new stream in GiB",
    type: "number",
    hint: "default: 1",
    pointer: "/max_bytes",
  },
  {
    name: "max_days",
    label: "Retention of a new stream in days",
    type: "number",
    hint: "default: 7",
  },
];

const TYPES = [
  { label: "Log server (syslog)", run: () => create("syslog://logs.example.com:6514", SYSLOG) },
  { label: "NATS JetStream", run: () => create("nats://nats.example.com:4222", NATS) },
];

/** @param {string} example of a URL @param {FormField[]} own the fields of its type */
function create(example, own) {
  openForm({
    title: "Add sink",
    verb: "Add",
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"] },
      {
        name: "url",
        label: "URL",
        hint: `such as ${example}; the host must be listed in [alerts] hosts`,
        required: true,
      },
      ...own,
      ...FILTER_FIELDS,
      {
        name: "tenants",
        label: "Tenants",
        type: "chips",
        options: () => choices("tenant"),
        hint: "default: the whole cluster",
      },
    ],
    send: (values, key) => send("POST", "/event-sinks", orderOf(values), { key }),
    after: changed,
  });
}

/** @param {Values} values */
function orderOf(values) {
  const gib = numberOf(values.gib);
  return {
    name: values.name.trim(),
    url: values.url.trim(),
    kinds: wordsOf(values.kinds),
    objects: wordsOf(values.objects),
    tenants: values.tenants,
    only: values.only || undefined,
    user: values.user || undefined,
    password: values.password || undefined,
    stream: values.stream || undefined,
    max_bytes: gib && Math.round(gib * GIB),
    max_days: numberOf(values.max_days),
  };
}
