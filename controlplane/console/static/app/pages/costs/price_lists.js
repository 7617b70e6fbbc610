/** Lists, creates and deletes price lists. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { monthName, thisMonth } from "../../core/calendar.js";
import { quoted } from "../../core/format.js";
import { money, NOT_INCLUDED } from "../../core/money.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { events } from "../../core/stream.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { choices, openForm } from "../../parts/form.js";
import { ask, Dialog, openDialog } from "../../parts/overlay.js";
import { Card, Empty, Loading } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { Unanswered } from "../../parts/unanswered.js";

/** @import { NewPriceListInput, PriceListView } from "../../api" */
/** @typedef {import("../../parts/form.js").Values} Values */

const LISTS_SHOWN = 500;

/** The prices that are one number: field, what is charged, and for how long. */
const SINGLE = /** @type {const} */ ([
  ["vcpu_hour", "vCPU", "per hour"],
  ["memory_gib_hour", "GiB of memory", "per hour"],
  ["address_month", "IP address", "per month"],
]);
/** The prices by name: field, what is charged, for how long, and an example. */
const NAMED = /** @type {const} */ ([
  ["disk_gib_month", "GiB of disk in pool", "per month", "default=0.05 fast=0.12"],
  ["snapshot_gib_month", "GiB of snapshots in pool", "per month", "default=0.02"],
  ["flavor_hour", "VM of flavor", "per hour", "m.large=0.06; replaces vCPUs and memory"],
  ["device_hour", "Device", "per hour", "gpu=0.90"],
  ["label_hour", "Surcharge for label", "per hour", "os=windows=0.02"],
  ["label_month", "Surcharge for label", "per month", "support=gold=15"],
]);

/** The prices that a cloud's list can have: what is charged, and an example. */
const AT_CLOUD = /** @type {Record<string, [string, string]>} */ ({
  address_month: ["Public address", ""],
  disk_gib_month: ["GiB of disk of type", "gp3=0.095"],
  snapshot_gib_month: ["GiB of snapshots", "default=0.054"],
  flavor_hour: ["Instance type", "t3.small=0.024"],
});

/** Return a value that changes whenever somebody adds or deletes a price list. */
export function priceListChange() {
  return events.value.find((each) => each.object_kind === "price-list")?.seq;
}

export function PriceLists() {
  const query = { limit: LISTS_SHOWN };
  const { data, problem, reload } = useRead("/price-lists", [priceListChange()], { query });
  if (!data) return problem ? h(Unanswered, { problem, retry: reload }) : h(Loading, {});
  if (!data.items.length) {
    return h(
      Empty,
      null,
      "A price list sets prices for VMs and volumes, starting in a given month. Without one, " +
        "reports show allocated resources but no costs.",
    );
  }
  const lists = data.items.toSorted((one, other) => (one.first_month < other.first_month ? 1 : -1));
  /** @param {PriceListView} list */
  const isCurrent = (list) =>
    list === lists.find((one) => one.cloud === list.cloud && one.first_month <= thisMonth());
  return h(
    "div",
    { class: "columns" },
    lists.map((list) => h(List, { key: list.id, list, isCurrent: isCurrent(list), reload })),
  );
}

/** @param {{list: PriceListView, isCurrent: boolean, reload: () => void}} props */
function List({ list, isCurrent, reload }) {
  const not =
    forbidden("price-lists:write") ||
    (list.first_month < thisMonth() ? "reports for past months depend on this price list" : "");
  /** @param {string} name @param {string} what */
  const subject = (name, what) => (list.cloud && AT_CLOUD[name]?.[0]) || what;
  const prices = [
    ...SINGLE.map(([name, what, time]) => [subject(name, what), list[name], time]),
    ...NAMED.flatMap(([name, what, time]) =>
      Object.entries(list[name]).map(([key, price]) => [
        `${subject(name, what)} ${key}`,
        price,
        time,
      ]),
    ),
  ].filter(([, price]) => price !== null);
  const label = `Delete ${list.name}`;
  return h(
    Card,
    {
      title: [list.name, " ", isCurrent && h(Badge, { look: "good", icon: "check" }, "Active")],
      actions: h(
        Button,
        { look: "danger", not, label, onClick: () => remove(list, reload) },
        "Delete",
      ),
    },
    h("p", { class: "quiet" }, `Valid from ${monthName(list.first_month)}. ${list.description}`),
    list.cloud &&
      h(
        "p",
        { class: "quiet" },
        `For the cloud ${list.cloud}, which bills ${list.bills_stopped ? "also stopped" : "only running"} instances. `,
        list.billing_unit_s ? `Their time is rounded up to ${list.billing_unit_s} s. ` : "",
        NOT_INCLUDED,
      ),
    h(
      Table,
      { label: `Prices of ${list.name}`, titles: ["Item", list.currency, "Period"], figures: [1] },
      prices.map(([what, price, time]) =>
        h(
          "tr",
          null,
          h("td", null, what),
          h("td", { class: "figure" }, money(price)),
          h("td", null, time),
        ),
      ),
    ),
  );
}

/** @param {PriceListView} list @param {() => void} reload */
function remove(list, reload) {
  ask({
    title: `Delete the price list ${list.name}?`,
    text: `The previous price list, if any, will apply from ${monthName(list.first_month)}.`,
    verb: "Delete",
    run: () => send("DELETE", `/price-lists/${segment(list.id)}`).then(reload),
  });
}

export function AddPriceList() {
  const not = forbidden("price-lists:write");
  return h(Button, { look: "primary", icon: "plus", not, onClick: create }, "Add price list");
}

function create() {
  openForm({
    title: "Add price list",
    verb: "Add",
    text:
      "Price lists cannot be edited later. Hourly prices apply while a VM is running; monthly " +
      "prices always apply. Leave free items empty.",
    note: ({ cloud }) =>
      cloud && h("p", null, `At a cloud, enter 0 for a free item. ${NOT_INCLUDED}`),
    values: { first_month: thisMonth() },
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"] },
      {
        name: "first_month",
        label: "Valid from",
        hint: "A month, such as 2027-01",
        required: true,
      },
      {
        name: "backdate",
        label: "Recalculate past months",
        hint: "Replaces any price list that starts in the same month.",
        type: "check",
        when: ({ first_month: month }) => `${month}`.trim() < thisMonth(),
      },
      { name: "currency", label: "Currency", hint: "Example: EUR", required: true },
      {
        name: "cloud",
        label: "Applies to",
        type: "choice",
        options: () => choices("cloud", "Own nodes"),
        when: () => choices("cloud").length > 0,
      },
      ...[...SINGLE, ...NAMED].flatMap(([name, what, time, example]) => {
        /** @param {boolean} isCloud @param {string} subject @param {string} [sample] */
        const field = (isCloud, subject, sample) => ({
          name,
          label: `${subject}, ${time}`,
          hint: sample && `Example: ${sample}`,
          when: (/** @type {Values} */ { cloud }) => !!cloud === isCloud,
        });
        const there = AT_CLOUD[name];
        return [field(false, what, example), ...(there ? [field(true, ...there)] : [])];
      }),
      { name: "description", label: "Description" },
    ],
    command: commandOf,
    send: (values, key) => send("POST", "/price-lists", orderOf(values), { key }),
    after: tellWarnings,
  });
}

/** @param {PriceListView} list as its creation has answered */
function tellWarnings({ name, warnings = [] }) {
  if (!warnings.length) return;
  openDialog((close) =>
    h(
      Dialog,
      {
        title: `Check the price list ${name}`,
        onClose: close,
        actions: h(Button, { look: "primary", onClick: close }, "Done"),
      },
      warnings.map((text) => h("p", { key: text }, text)),
    ),
  );
}

/** @param {Values} values @returns {NewPriceListInput} */
function orderOf(values) {
  /** @param {string} name */
  const text = (name) => `${values[name] ?? ""}`.trim();
  const cloud = text("cloud");
  /** @param {string} name */
  const price = (name) => (cloud && !AT_CLOUD[name] ? "" : text(name));
  return {
    ...(cloud ? { cloud } : {}),
    name: text("name"),
    first_month: text("first_month"),
    currency: text("currency").toUpperCase(),
    description: text("description"),
    ...(values.backdate ? { backdate: true } : {}),
    ...Object.fromEntries(SINGLE.map(([name]) => [name, price(name) || null])),
    ...Object.fromEntries(NAMED.map(([name]) => [name, pricesOf(price(name), !!cloud)])),
  };
}

/** Return a provider's type as price lists spell it, like `price_key`. @param {string} type */
function priceKey(type) {
  const words = type.toLowerCase().replace(/[^a-z0-9.]+/g, "-");
  return words.replace(/^[-.]+|[-.]+$/g, "") || "default";
}

/**
 * Return the prices in words such as fast=0.12 or os=windows=0.02.
 * @param {string} text
 * @param {boolean} isCloud
 */
function pricesOf(text, isCloud) {
  // Only blanks part them: "0,12" is to be refused, and not to be read as 0.
  const words = text.split(/,?\s+/).filter(Boolean);
  return Object.fromEntries(
    words.map((word) => {
      const at = word.lastIndexOf("=");
      const [name, price] = at < 0 ? [word, ""] : [word.slice(0, at), word.slice(at + 1)];
      return [isCloud ? priceKey(name) : name, price];
    }),
  );
}

/** @param {Values} values */
function commandOf(values) {
  const order = orderOf(values);
  /** @param {string} name @param {string | null | undefined} value */
  const option = (name, value) => (value ? ` --${name.replaceAll("_", "-")} ${quoted(value)}` : "");
  return [
    `novacron price-list create ${quoted(order.name || "NAME")}`,
    option("from", order.first_month),
    option("currency", order.currency),
    option("cloud", order.cloud),
    ...SINGLE.map(([name]) => option(name, order[name])),
    ...NAMED.flatMap(([name]) =>
      Object.entries(order[name] ?? {}).map((pair) => option(name, pair.join("="))),
    ),
    option("description", order.description),
    order.backdate ? " --yes" : "",
  ].join("");
}
