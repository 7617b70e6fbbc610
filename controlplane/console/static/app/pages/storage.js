/** Storage: pools, and volumes, which are disks that outlive their VMs. */

import { h } from "../../vendor/ui.js";
import { place } from "../core/router.js";
import { may } from "../core/session.js";
import { Tabs } from "../parts/page.js";
import { KindPage } from "./library/kind_page.js";
import { VOLUME } from "./library/others.js";
import { poolKind } from "./storage/pools.js";

const TITLE = "Storage";

export default function Storage() {
  const pools = poolKind();
  const first = may("nodes:read") ? pools : VOLUME;
  const kinds = first === pools ? [pools, VOLUME] : [VOLUME, pools];
  const kind = kinds.find(({ id }) => id === place.value.query.get("tab")) ?? first;
  const tabs = kinds.map(({ id, title }) => ({ id, label: title, href: `/storage?tab=${id}` }));
  return h(KindPage, { title: TITLE, kind, tabs: h(Tabs, { tabs, open: kind.id, label: TITLE }) });
}
