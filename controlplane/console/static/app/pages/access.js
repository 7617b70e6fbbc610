/** Who may do what: the caller's account, API keys, users, service accounts, providers, tenants. */

import { h } from "../../vendor/ui.js";
import { place } from "../core/router.js";
import { may } from "../core/session.js";
import { PageHead, Tabs } from "../parts/page.js";
import { ServiceAccounts, Users } from "./access/accounts.js";
import { ApiKeys } from "./access/api_keys.js";
import { OwnAccount } from "./access/own_account.js";
import { Providers } from "./access/providers.js";
import { Tenants } from "./access/tenants.js";

const TABS = [
  {
    id: "me",
    label: "Your account",
    needs: "me:read",
    draw: OwnAccount,
    command: "novacron whoami",
  },
  {
    id: "keys",
    label: "API keys",
    needs: "me:read",
    draw: ApiKeys,
    command: "novacron api-key ls",
  },
  { id: "users", label: "Users", needs: "users:read", draw: Users, command: "novacron user ls" },
  {
    id: "service-accounts",
    label: "Service accounts",
    needs: "service-accounts:read",
    draw: ServiceAccounts,
    command: "novacron service-account ls",
  },
  {
    id: "providers",
    label: "Identity providers",
    needs: "identity-providers:read",
    draw: Providers,
    command: "novacron identity-provider ls",
  },
  {
    id: "tenants",
    label: "Tenants",
    needs: "tenants:read",
    draw: Tenants,
    command: "novacron tenant ls",
  },
];

export default function Access() {
  const tabs = TABS.filter((each) => may(each.needs));
  const open = tabs.find((each) => each.id === place.value.query.get("tab")) ?? tabs[0];
  if (!open) return null;
  return h(
    "div",
    null,
    h(PageHead, { title: "Access", command: open.command }),
    h(Tabs, {
      tabs: tabs.map(({ id, label }) => ({ id, label, href: `/access?tab=${id}` })),
      open: open.id,
      label: "Access",
    }),
    h(open.draw, { key: open.id }),
  );
}
