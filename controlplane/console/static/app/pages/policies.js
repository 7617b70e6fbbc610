/** Policies: the compliance report, admission rules and event rules, with a tab for each. */

import { h } from "../../vendor/ui.js";
import { place } from "../core/router.js";
import { may } from "../core/session.js";
import { Tabs } from "../parts/page.js";
import { KindPage } from "./library/kind_page.js";
import { ADMISSION_RULE } from "./policies/admission_rules.js";
import { EVENT_RULE } from "./policies/event_rules.js";
import { Violations } from "./policies/violations.js";

const TITLE = "Policies";

export default function Policies() {
  const kinds = [ADMISSION_RULE, EVENT_RULE].filter(({ id }) => may(`${id}s:read`));
  const kind = kinds.find(({ id }) => id === place.value.query.get("tab"));
  const tabs = h(Tabs, {
    tabs: [
      { id: "violations", label: "Violations", href: "/policies" },
      ...kinds.map(({ id, title }) => ({ id, label: title, href: `/policies?tab=${id}` })),
    ],
    open: kind?.id ?? "violations",
    label: TITLE,
  });
  return kind ? h(KindPage, { title: TITLE, kind, tabs }) : h(Violations, { title: TITLE, tabs });
}
