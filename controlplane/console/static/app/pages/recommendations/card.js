/** Shows one recommendation with its figures, and applies or dismisses it. */

import { h, useState } from "../../../vendor/ui.js";
import { segment, send, tenant } from "../../core/api.js";
import { bytes, mib, sentence } from "../../core/format.js";
import { forbidden, scopedAdvice } from "../../core/session.js";
import { Badge } from "../../parts/badge.js";
import { Button, Copy } from "../../parts/button.js";
import { Chart } from "../../parts/chart.js";
import { pathOf, tenantOf } from "../../parts/events.js";
import { openForm } from "../../parts/form.js";
import { attempt } from "../../parts/notices.js";
import { Ago, Card, Facts, Words } from "../../parts/page.js";
import { sizeText } from "../vm/next_size.js";
import { freedText, KINDS, savingText } from "./words.js";

/** @import { AppliedView, RecommendationView, UsageFigures } from "../../api" */
/** @typedef {{item: RecommendationView, onChange: (applied: AppliedView | null) => void}} Props */

const DAY_MS = 86_400_000;
const SHUTDOWN_MINUTES = 10;
/** @type {Record<string, string>} */
const VERBS = { resize: "Resize", shut_down: "Shut down" };

/** @param {Props} props */
export function Recommendation({ item, onChange }) {
  const { object_name: name, size, new_size: next, figures, dismissed } = item;
  const { label, look } = KINDS[item.kind] ?? { label: item.kind, look: "idle" };
  const path = pathOf(item.kind === "unattached" ? "volume" : "vm", item.object, name);
  const gains = [freedText(item.frees), savingText(item.saves)].filter(Boolean).join(" · ");
  return h(
    Card,
    {
      class: "recommendation",
      title: [
        path ? h("a", { href: path }, name) : name,
        " ",
        h(Badge, { look }, label),
        tenant.value === "*" && h("small", { class: "quiet" }, ` ${tenantOf(item)}`),
      ],
      actions: h(Actions, { item, onChange }),
    },
    h("p", null, h(Words, { text: item.reason })),
    h(
      "p",
      null,
      size && next && `${sizeText(size)} → `,
      next ? h("strong", null, sizeText(next)) : h(Words, { text: item.advice }),
    ),
    gains && h("p", null, h("strong", null, sentence(gains))),
    item.action === "none" &&
      item.commands
        .map(scopedAdvice)
        .map((text) =>
          h(
            "div",
            { class: "command-text" },
            h("code", null, text),
            h(Copy, { text, label: `Copy ${text}` }),
          ),
        ),
    dismissed &&
      h(
        "p",
        { class: "quiet" },
        `Dismissed by ${dismissed.by} `,
        h(Ago, { at: dismissed.at }),
        dismissed.reason && `: ${dismissed.reason}`,
      ),
    figures && h(Figures, { figures, asOf: item.as_of }),
  );
}

/** @param {Props} props */
function Actions({ item, onChange }) {
  const name = item.object_name;
  const not = forbidden(item.kind === "unattached" ? "volumes:write" : "vms:write");
  const path = /** @type {const} */ (`/recommendations/${segment(item.id)}/actions`);
  const verb = VERBS[item.action];
  const apply = () =>
    openForm({
      title: `${verb} ${name}?`,
      verb: `${verb}`,
      text: consequence(item),
      fields: [],
      command: () => item.commands.map(scopedAdvice).join("; "),
      send: (_, key) =>
        send("POST", `${path}/apply`, { deadline_s: SHUTDOWN_MINUTES * 60 }, { key }),
      after: onChange,
    });
  const dismiss = () =>
    openForm({
      title: `Dismiss the recommendation for ${name}?`,
      verb: "Dismiss",
      text: "This hides the recommendation for all users. Find it again with “Show dismissed”.",
      fields: [{ name: "reason", label: "Reason", hint: "Optional, visible to other users." }],
      send: ({ reason = "" }, key) => send("POST", `${path}/dismiss`, { reason }, { key }),
      after: () => onChange(null),
    });
  const undo = async () => {
    await attempt(`Show ${name} again`, () => send("POST", `${path}/dismiss`, { undo: true }));
    onChange(null);
  };
  return h(
    "span",
    { class: "buttons" },
    item.dismissed
      ? h(Button, { not, onClick: undo }, "Show again")
      : [
          verb && h(Button, { not, onClick: apply }, `${verb}…`),
          h(Button, { not, onClick: dismiss }, "Dismiss…"),
        ],
  );
}

/** @param {RecommendationView} item */
function consequence({ new_size: next }) {
  return next
    ? `The VM is resized to ${sizeText(next)} at its next start. It is not restarted now.`
    : "The guest is asked to shut down, and is powered off if still running after " +
        `${SHUTDOWN_MINUTES} minutes. Its disks are kept.`;
}

/** The chart is drawn only once somebody looks. @param {{figures: UsageFigures, asOf: string}} props */
function Figures({ figures, asOf }) {
  const [isOpen, setOpen] = useState(false);
  const { cpu_percent_by_day: days, memory_used_mib: memory } = figures;
  const today = Date.parse(asOf.slice(0, 10));
  return h(
    "details",
    { onToggle: (event) => setOpen(event.currentTarget.hasAttribute("open")) },
    h("summary", null, `Metrics for ${Math.round(figures.days)} days`),
    isOpen &&
      h(
        "div",
        { class: "columns" },
        h(Facts, {
          facts: [
            ["CPU", `${Math.round(figures.busiest_cpu_percent)} % of one CPU (15-minute peak)`],
            ["CPU saturated", `in ${figures.hot_percent.toFixed(1)} % of 15-minute intervals`],
            ["Memory", memory === null ? "the guest does not report it" : `${mib(memory)} peak`],
            ["Network", `${bytes(figures.network_bytes_per_day)} on the busiest day`],
            ["Disks", `${bytes(figures.disk_bytes_per_day)} on the busiest day`],
          ],
        }),
        h(Chart, {
          title: "Daily 15-minute peak",
          at: days.map((_, index) => today - (days.length - 1 - index) * DAY_MS),
          lines: [{ label: "CPU", values: [...days] }],
          unit: "percent",
          isDaily: true,
        }),
      ),
  );
}
