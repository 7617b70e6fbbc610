/** Automation: what the cluster does to VMs by itself, with a tab for each kind. */

import { h } from "../../vendor/ui.js";
import { place } from "../core/router.js";
import { may } from "../core/session.js";
import { Tabs } from "../parts/page.js";
import { SCHEDULE } from "./automation/schedules.js";
import { VM_GROUP } from "./automation/vm_groups.js";
import { KindPage } from "./library/kind_page.js";

const TITLE = "Automation";
const KINDS = [VM_GROUP, SCHEDULE];

export default function Automation() {
  const kinds = KINDS.filter(({ id }) => may(`${id}s:read`));
  const kind = kinds.find(({ id }) => id === place.value.query.get("tab")) ?? VM_GROUP;
  const tabs = kinds.map(({ id, title }) => ({ id, label: title, href: `/automation?tab=${id}` }));
  return h(KindPage, { title: TITLE, kind, tabs: h(Tabs, { tabs, open: kind.id, label: TITLE }) });
}
