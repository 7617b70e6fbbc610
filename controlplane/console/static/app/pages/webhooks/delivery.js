/** Shows whether webhooks and sinks get their messages. That changes without any event. */

import { computed, h, signal } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { now, slowNow } from "../../core/clock.js";
import { counted, duration, fullTime, minute } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { Dialog, openDialog } from "../../parts/overlay.js";
import { Band, Loading, ProblemBand, Words } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { Unanswered } from "../../parts/unanswered.js";

/** @import { Children } from "../../../vendor/ui.js" */
/** @import { DeliveryView } from "../../api" */

const ASK_MS = 5000;
/** As many webhooks as a cell can have. */
const LISTED_MAX = 200;
const round = computed(() => Math.floor(now.value / ASK_MS));
/** Counts the changes that this page has made. */
export const changes = signal(0);

export function changed() {
  changes.value += 1;
}

/**
 * Return a list, which is read again every few seconds and after each change.
 * @template {string} Path
 * @param {Path} path
 */
export function useDeliveries(path) {
  return useRead(path, [round.value, changes.value], { query: { limit: LISTED_MAX }, gapMs: 200 });
}

/**
 * Draws a list of webhooks or sinks, those that need attention first.
 * @template {{id: string, name: string, delivery: DeliveryView}} Item
 * @param {{answer: import("../../core/read.js").Reading<{items: readonly Item[]}>, label: string,
 *   head: string[], empty: Children, row: (item: Item) => Children[],
 *   faults?: (item: Item) => number}} props `row` returns the cells, the buttons last
 */
export function subscriptions({ answer, label, head, empty, row, faults }) {
  const { data, problem, reload } = answer;
  if (!data) return problem ? h(Unanswered, { problem, retry: reload }) : h(Loading, { rows: 3 });
  /** @param {Item} item */
  const rank = (item) => (item.delivery.why ? 0 : faults?.(item) ? 1 : 2);
  const rows = data.items
    .toSorted((one, other) => rank(one) - rank(other) || one.name.localeCompare(other.name))
    .map((item) =>
      h(
        "tr",
        { key: item.id },
        row(item).map((cell) => h("td", null, cell)),
      ),
    );
  return h(
    "div",
    { class: "subscriptions" },
    h(ProblemBand, { problem, retry: reload, title: "This list may be out of date" }),
    rows.length ? h(Table, { titles: head, label, wraps: true }, rows) : empty,
  );
}

/** @type {Record<string, {word: string, next: string}>} */
const TROUBLES = {
  unconfirmed: {
    word: "Unconfirmed",
    next: "The next event, or a test, shows whether the receiver accepts messages.",
  },
  no_match: {
    word: "Matches nothing",
    next: "Delete it, and add it again with different event kinds.",
  },
  down: { word: "Down", next: "Delivery is retried automatically, and pending messages are kept." },
  gone: { word: "Gone", next: "Delivery is suspended until a test succeeds." },
  stopped: {
    word: "Stopped",
    next: "New messages are queued until the receiver accepts the rejected ones.",
  },
};

/**
 * The state, since when and why, and how far behind the receiver is.
 * @param {{delivery: DeliveryView, isLong?: boolean, children?: Children}} props `isLong` also
 *   says what happens next
 */
export function Delivery({ delivery, isLong, children }) {
  const { phase, since, why, behind_since: behind, refused, replays } = delivery;
  // It only says when to draw again.
  void slowNow.value;
  const notes = [
    behind && `${duration(Math.max(Date.now() - Date.parse(behind), 1000) / 1000)} behind`,
    refused > 0 && phase !== "stopped" && `${counted(refused, "rejected message")} to retry`,
    replays > 0 && `${counted(replays, "message")} to resend`,
    delivery.quiet_until && `rate-limited until ${minute(delivery.quiet_until)}`,
  ].filter(Boolean);
  return h(
    "div",
    null,
    badgeOf(delivery),
    since && [" since ", h("time", { dateTime: since, title: fullTime(since) }, minute(since))],
    why && h("div", null, h(Words, { text: why })),
    delivery.warnings?.map((text) => h("div", { key: text }, "Warning: ", h(Words, { text }))),
    notes.length > 0 && h("div", { class: "quiet" }, notes.join(" · ")),
    (isLong || phase === "gone") && h("div", { class: "quiet" }, TROUBLES[phase]?.next),
    children,
  );
}

/** @param {DeliveryView} delivery */
function badgeOf({ phase, behind_since: behind }) {
  if (phase === "unconfirmed") return h(Badge, { look: "warn", icon: "wait" }, "Unconfirmed");
  if (phase !== "working" && phase !== "behind") {
    return h(Badge, { look: "bad", icon: "cross" }, TROUBLES[phase]?.word ?? phase);
  }
  return behind
    ? h(Badge, { look: "warn", icon: "wait" }, "Behind")
    : h(Badge, { look: "good", icon: "check" }, "Working");
}

/**
 * Test a webhook, a sink or an alert route, and show the result.
 * @param {string} name
 * @param {string} path its own
 * @param {string} success
 * @param {string} [tenant] instead of the chosen one
 */
export async function test(name, path, success, tenant) {
  const outcome = await send("POST", `${path}/actions/test`, undefined, { tenant }).then(
    (tested) => {
      // A mail server can reject some of a route's recipients and accept the others.
      const { undelivered } = /** @type {{undelivered?: string | null}} */ (tested);
      return undelivered
        ? h(Band, { look: "warn" }, `The test message was sent, but ${undelivered}`)
        : h(Band, { look: "good" }, success);
    },
    (problem) => h(ProblemBand, { problem }),
  );
  changed();
  openDialog((close) =>
    h(
      Dialog,
      {
        title: `Test of ${name}`,
        onClose: close,
        actions: h(Button, { look: "primary", onClick: close }, "Done"),
      },
      outcome,
    ),
  );
}

/**
 * Ask from when on a webhook or a sink is to get history again.
 * @param {string} name
 * @param {(since: string, key: string) => Promise<unknown>} replay
 */
export function replaySince(name, replay) {
  const hourAgo = new Date(Date.now() - 3_600_000);
  // The field has the browser's time zone, without naming it.
  const local = new Date(hourAgo.getTime() - hourAgo.getTimezoneOffset() * 60_000);
  openForm({
    title: `Resend to ${name}`,
    verb: "Resend",
    text: "All messages since this time are resent with their original IDs, ahead of new ones. History covers the last 30 days.",
    values: { since: local.toISOString().slice(0, 16) },
    fields: [{ name: "since", label: "Since", type: "datetime-local", required: true }],
    // The field also takes years that are no date: the API then says what is wrong.
    send: ({ since }, key) => replay(new Date(since).toJSON() ?? since, key),
    after: changed,
  });
}
