/** Networks, security groups, routers, floating IPs and load balancers, with a tab for each. */

import { h } from "../../vendor/ui.js";
import { place } from "../core/router.js";
import { may } from "../core/session.js";
import { Tabs } from "../parts/page.js";
import { KindPage } from "./library/kind_page.js";
import { FLOATING_IP } from "./networks/floating_ips.js";
import { LOAD_BALANCER } from "./networks/load_balancers.js";
import { NETWORK } from "./networks/networks.js";
import { ROUTER } from "./networks/routers.js";
import { SECURITY_GROUP } from "./networks/security_groups.js";

const TITLE = "Networks";
const KINDS = [NETWORK, SECURITY_GROUP, ROUTER, FLOATING_IP, LOAD_BALANCER];

export default function Networks() {
  const kinds = KINDS.filter(({ id }) => may(`${id}s:read`));
  const kind = kinds.find(({ id }) => id === place.value.query.get("tab")) ?? NETWORK;
  const tabs = kinds.map(({ id, title }) => ({ id, label: title, href: `/networks?tab=${id}` }));
  return h(KindPage, { title: TITLE, kind, tabs: h(Tabs, { tabs, open: kind.id, label: TITLE }) });
}
