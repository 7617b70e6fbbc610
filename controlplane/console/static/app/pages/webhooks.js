/** Notifications: where alerts and events are sent, and whether they arrive. */

import { h } from "../../vendor/ui.js";
import { counted } from "../core/format.js";
import { place } from "../core/router.js";
import { forbidden, may, seesCell } from "../core/session.js";
import { Button } from "../parts/button.js";
import { pathOf } from "../parts/events.js";
import { Card, Empty, PageHead, Tabs, withPages } from "../parts/page.js";
import { Actions, create } from "./webhooks/actions.js";
import { AlertRoutes, addRoute } from "./webhooks/alert_routes.js";
import { Delivery, subscriptions, useDeliveries } from "./webhooks/delivery.js";
import { Sinks } from "./webhooks/sinks.js";
import { Webhook } from "./webhooks/webhook.js";
import { filtersOf, ownerOf } from "./webhooks/words.js";

/** @import { WebhookView } from "../api" */

const ABOUT =
  "A webhook sends events to an HTTP endpoint or a chat as they happen. After an outage, the receiver gets the events that it missed. See docs/webhooks.md for examples.";

const TABS = [
  { id: "webhooks", label: "Webhooks and sinks", href: "/webhooks" },
  { id: "routes", label: "Alert routes", href: "/webhooks?tab=routes" },
];

export default function Notifications() {
  const { query } = place.value;
  const reference = query.get("webhook");
  if (reference) return h(Webhook, { reference });
  const hasTabs = may("alert-routes:read");
  const isRoutes = hasTabs && query.get("tab") === "routes";
  const [open, noun, needs, onClick] = isRoutes
    ? ["routes", "alert route", "alert-routes:write", addRoute]
    : ["webhooks", "webhook", "webhooks:write", create];
  const not = forbidden(needs);
  return h(
    "div",
    null,
    h(PageHead, {
      title: "Notifications",
      actions: h(Button, { look: "primary", icon: "plus", not, onClick }, `Add ${noun}`),
      command: `novacron ${noun} ls`,
    }),
    hasTabs && h(Tabs, { tabs: TABS, open, label: "Notifications" }),
    isRoutes ? h(AlertRoutes, {}) : [h(List, {}), may("event-sinks:read") && h(Sinks, {})],
  );
}

function List() {
  return h(
    Card,
    { title: "Webhooks" },
    subscriptions({
      answer: useDeliveries("/webhooks"),
      label: "Webhooks",
      head: ["Webhook", "Receives", "State", ""],
      empty: h(Empty, null, withPages(ABOUT)),
      row: cellsOf,
      faults: (webhook) => webhook.dead_letters,
    }),
  );
}

/** @param {WebhookView} webhook */
function cellsOf(webhook) {
  const { id, name, dead_letters: dead } = webhook;
  const href = pathOf("webhook", id, name);
  return [
    [h("a", { href }, h("strong", null, name)), h("div", { class: "quiet" }, webhook.url)],
    [
      filtersOf(webhook),
      seesCell.value && h("div", { class: "quiet" }, `from ${ownerOf(webhook)}`),
    ],
    h(
      Delivery,
      { delivery: webhook.delivery },
      dead > 0 && h("div", null, h("a", { href }, counted(dead, "dead letter"))),
    ),
    h(Actions, { webhook }),
  ];
}
