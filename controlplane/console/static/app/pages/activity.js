/** What happens and has happened: operations, events, and who changed what. */

import { h } from "../../vendor/ui.js";
import { place } from "../core/router.js";
import { may } from "../core/session.js";
import { Empty, PageHead, Tabs } from "../parts/page.js";
import { Audit } from "./activity/audit.js";
import { Events } from "./activity/events.js";
import { Operations } from "./activity/operations.js";

const TABS = [
  {
    id: "operations",
    label: "Operations",
    needs: "operations:read",
    command: "novacron op ls",
    show: Operations,
  },
  {
    id: "events",
    label: "Events",
    needs: "events:read",
    command: "novacron events --follow",
    show: Events,
  },
  { id: "audit", label: "Audit", needs: "audit:read", command: "novacron audit ls", show: Audit },
];

export default function Activity() {
  const tabs = TABS.filter((each) => may(each.needs));
  const open = tabs.find((each) => each.id === place.value.query.get("tab")) ?? tabs[0];
  if (!open) return h(Empty, null, "Your role does not allow viewing activity.");
  return [
    h(PageHead, { key: "head", title: "Activity", command: open.command }),
    h(Tabs, {
      key: "tabs",
      label: "Activity",
      open: open.id,
      tabs: tabs.map(({ id, label }) => ({
        id,
        label,
        href: id === "operations" ? "/activity" : `/activity?tab=${id}`,
      })),
    }),
    h(open.show, { key: open.id }),
  ];
}
