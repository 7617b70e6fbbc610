/** One webhook: its state, its settings, and its dead letters. */

import { h } from "../../../vendor/ui.js";
import { segment } from "../../core/api.js";
import { counted, fullTime, quoted } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { scopedCommand } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { attempt } from "../../parts/notices.js";
import { Ago, Card, Empty, Facts, Loading, PageHead, Words } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { Unanswered } from "../../parts/unanswered.js";
import { Actions, replay, unchangeable } from "./actions.js";
import { changes, Delivery, useDeliveries } from "./delivery.js";
import { FORMS, filtersOf, ownerOf } from "./words.js";

/** @import { DeadLetterView, WebhookView } from "../../api" */

const BACK = { href: "/webhooks", label: "Webhooks" };
const LETTERS_SHOWN = 100;

/** @param {{reference: string}} props its id or name */
export function Webhook({ reference }) {
  // Only the list reaches those of all tenants.
  const { data, problem, reload } = useDeliveries("/webhooks");
  const webhook = data?.items.find(({ id, name }) => id === reference || name === reference);
  return h(
    "div",
    null,
    h(PageHead, {
      title: webhook?.name ?? "Webhook",
      back: BACK,
      actions: webhook && h(Actions, { webhook }),
      command: webhook && `novacron webhook show ${quoted(webhook.name)}`,
    }),
    h(Unanswered, { problem, retry: reload }),
    !data && !problem && h(Loading, {}),
    data && !webhook && h(Empty, null, "Webhook not found. It may have been deleted."),
    webhook && [
      h(Summary, { key: "summary", webhook }),
      // A chat gets many events in one message, and so has no dead letters.
      webhook.form === "standard" && h(DeadLetters, { key: "dead", webhook }),
    ],
  );
}

/** @param {{webhook: WebhookView}} props */
function Summary({ webhook }) {
  const until = webhook.earlier_secret_until;
  return h(
    Card,
    { class: "subscriptions" },
    h(Facts, {
      facts: [
        ["State", h(Delivery, { delivery: webhook.delivery, isLong: true })],
        ["URL", webhook.url],
        ["Receiver", FORMS[webhook.form] ?? webhook.form],
        ["Receives", `${filtersOf(webhook)}, from ${ownerOf(webhook)}`],
        ["Previous secret", until && `active until ${fullTime(until)}`],
        ["Added", fullTime(webhook.created_at)],
      ],
    }),
  );
}

/** @param {{webhook: WebhookView}} props */
function DeadLetters({ webhook }) {
  const { id, name, dead_letters: count } = webhook;
  const { data, problem, reload } = useRead(
    count ? `/webhooks/${segment(id)}/dead-letters` : null,
    [count, changes.value],
    { tenant: webhook.tenant ?? undefined, gapMs: 200 },
  );
  if (!count) {
    const text =
      "None. A message becomes a dead letter if it is rejected ten times while others are accepted.";
    return h(Card, { title: "Dead letters" }, h(Empty, null, text));
  }
  const all = () => attempt(`Resend to ${name}`, () => replay(webhook, { dead_letters: true }));
  const older = (data?.items.length ?? 0) - LETTERS_SHOWN;
  return h(
    Card,
    {
      title: counted(count, "dead letter"),
      class: "subscriptions",
      actions: h(Button, { not: unchangeable(webhook), onClick: all }, "Resend all"),
    },
    h(Unanswered, { problem, retry: reload }),
    !data && !problem && h(Loading, { rows: 3 }),
    data &&
      h(
        Table,
        { titles: ["Event", "Last attempt", "Error", ""], label: "Dead letters", wraps: true },
        data.items
          .slice(-LETTERS_SHOWN)
          .reverse()
          .map((letter) => h(Letter, { key: letter.id, webhook, letter })),
      ),
    older > 0 &&
      h(
        "p",
        { class: "quiet" },
        `${counted(older, "older message")} not shown: `,
        h("code", null, scopedCommand(`novacron webhook dead-letters ${quoted(name)}`)),
      ),
  );
}

/** @param {{webhook: WebhookView, letter: DeadLetterView}} props */
function Letter({ webhook, letter }) {
  const { id, kind, status, why } = letter;
  const about = letter.object_name || letter.object;
  const again = () => attempt(`Resend to ${webhook.name}`, () => replay(webhook, { events: [id] }));
  const cells = [
    [
      kind ?? "an event",
      about && [" ", h("strong", null, about)],
      h("div", { class: "quiet" }, id),
    ],
    [h(Ago, { at: letter.at }), h("div", { class: "quiet" }, counted(letter.tries, "attempt"))],
    [h(Words, { text: why }), status && !why.includes(`${status}`) && ` (status ${status})`],
    h(
      "span",
      { class: "buttons" },
      h(Button, { not: unchangeable(webhook), label: `Resend: ${id}`, onClick: again }, "Resend"),
    ),
  ];
  return h(
    "tr",
    null,
    cells.map((cell) => h("td", null, cell)),
  );
}
