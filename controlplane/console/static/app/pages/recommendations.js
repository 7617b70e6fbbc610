/** Recommendations: VMs and volumes that have more or less than they use. */

import { h, useState } from "../../vendor/ui.js";
import { counted } from "../core/format.js";
import { useRead } from "../core/read.js";
import { place, setQuery } from "../core/router.js";
import { events } from "../core/stream.js";
import { Button } from "../parts/button.js";
import { CheckField, SelectField } from "../parts/fields.js";
import { Ago, Band, Empty, Loading, PageHead, Words } from "../parts/page.js";
import { Unanswered } from "../parts/unanswered.js";
import { Recommendation } from "./recommendations/card.js";
import { freedText, KINDS, savingText } from "./recommendations/words.js";

/** @import { AppliedView, RecommendationList } from "../api" */

const PAGE_SIZE = 50;
/** Events after which a recommendation may have come or gone. */
const CHANGES = /^(vm|volume)\.(changed|deleted|resized|shut_off|stopped)$/;

export default function Recommendations() {
  const kind = place.value.query.get("kind") ?? "";
  const dismissed = place.value.query.has("dismissed");
  const command = `novacron recommendation ls${kind in KINDS ? ` --kind ${kind}` : ""}${dismissed ? " --dismissed" : ""}`;
  const kinds = Object.entries(KINDS).map(([value, { label }]) => ({ value, label }));
  return h(
    "div",
    null,
    h(PageHead, { title: "Recommendations", command }),
    h(
      "div",
      { class: "questions" },
      h(SelectField, {
        label: "Type",
        value: kind,
        options: [{ value: "", label: "All" }, ...kinds],
        onChange: (value) => setQuery({ kind: value }),
      }),
      h(CheckField, {
        label: "Show dismissed",
        checked: dismissed,
        onChange: (on) => setQuery({ dismissed: on ? "1" : "" }),
      }),
    ),
    h(List, { key: `${kind} ${dismissed}`, kind, dismissed }),
  );
}

/** @param {{kind: string, dismissed: boolean}} props */
function List({ kind, dismissed }) {
  const [cursors, setCursors] = useState(/** @type {string[]} */ ([]));
  const [applied, setApplied] = useState(/** @type {AppliedView | null} */ (null));
  const query = {
    kind,
    dismissed: dismissed || undefined,
    limit: PAGE_SIZE,
    cursor: cursors.at(-1),
  };
  const change = events.value.find((each) => CHANGES.test(each.kind))?.seq;
  const { data, problem, reload } = useRead("/recommendations", [change], { query });
  /** @param {AppliedView | null} answer */
  const onChange = (answer) => {
    setApplied(answer);
    reload();
  };
  const next = data?.next_cursor;
  return [
    h(Unanswered, { problem, retry: reload }),
    applied &&
      h(
        Band,
        { look: "good" },
        h("strong", null, `${applied.object_name}: `),
        h(Words, { text: applied.detail }),
      ),
    !data && !problem && h(Loading, {}),
    data && h(Summary, { list: data, dismissed, kind }),
    data?.items.map((item) => h(Recommendation, { key: item.id, item, onChange })),
    h(
      "p",
      { class: "buttons" },
      cursors.length > 0 &&
        h(Button, { icon: "left", onClick: () => setCursors(cursors.slice(0, -1)) }, "Previous"),
      next && h(Button, { icon: "right", onClick: () => setCursors([...cursors, next]) }, "Next"),
    ),
  ];
}

/** @param {{list: RecommendationList, dismissed: boolean, kind: string}} props */
function Summary({ list, dismissed, kind }) {
  const notes = list.notes.map((text) => h("p", { class: "quiet" }, h(Words, { text })));
  if (!list.count) {
    const text = dismissed
      ? "No dismissed recommendations."
      : kind
        ? "No recommendations of this type."
        : "No recommendations. This page uses 30 days of metrics to find oversized, undersized, " +
          "idle and long-stopped VMs, unused volumes and old snapshots.";
    return [notes.length > 0 && h(Band, { look: "info" }, notes), h(Empty, null, text)];
  }
  const sums = [freedText(list.frees), savingText(list.saves)].filter(Boolean);
  return h(
    Band,
    { look: "info" },
    h("strong", null, [counted(list.count, "recommendation"), ...sums].join(" · ")),
    h(
      "p",
      { class: "quiet" },
      "Calculated ",
      h(Ago, { at: list.as_of }),
      ". Nothing is applied automatically.",
    ),
    notes,
  );
}
