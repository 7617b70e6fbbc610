/** Clouds: the connected accounts, and for one its limits, maps and resources. */

import { h } from "../../vendor/ui.js";
import { segment } from "../core/api.js";
import { slowNow } from "../core/clock.js";
import { gib, quoted } from "../core/format.js";
import { cloudMoney, money, NOT_INCLUDED } from "../core/money.js";
import { useRead } from "../core/read.js";
import { place } from "../core/router.js";
import { forbidden, may } from "../core/session.js";
import { events } from "../core/stream.js";
import { Badge } from "../parts/badge.js";
import { Button } from "../parts/button.js";
import { pathOf } from "../parts/events.js";
import { listing } from "../parts/listing.js";
import { Ago, Band, Card, Empty, Facts, Meter, PageHead, withPages } from "../parts/page.js";
import * as actions from "./clouds/actions.js";

/** @import { CloudResourceView, CloudView } from "../api" */

const POLL_MS = 60_000;
const ABOUT =
  "Connect an account at AWS or OpenStack to see its VMs in the same list, with a monthly " +
  "spending limit: see docs/clouds.md.";

/** Return values that change with objects of some kinds, and with time. @param {string[]} kinds */
function changes(...kinds) {
  const event = events.value.find(({ object_kind: kind }) => kinds.includes(kind));
  return [event?.seq, Math.floor(slowNow.value / POLL_MS)];
}

/** @param {string} label @param {() => unknown} onClick @param {string} [name] */
function action(label, onClick, name) {
  return h(Button, { not: forbidden("clouds:write"), onClick, label: name }, label);
}

export default function Clouds() {
  const answer = useRead("/clouds", changes("cloud", "vm", "price-list"), {
    query: { limit: 500 },
  });
  const name = place.value.query.get("cloud");
  const cloud = answer.data?.items.find((item) => item.name === name);
  if (cloud) return h(Cloud, { key: cloud.id, cloud });
  return [
    h(PageHead, {
      title: "Clouds",
      command: "novacron cloud ls",
      actions: h(
        Button,
        { look: "primary", icon: "plus", not: forbidden("clouds:write"), onClick: actions.connect },
        "Connect cloud",
      ),
    }),
    name && answer.data && h(Band, { look: "info" }, `The cloud ${name} was not found.`),
    h(
      Card,
      { class: "long-words" },
      listing({
        answer,
        label: "Clouds",
        head: ["Cloud", "State", "URL", "Region", "VMs"],
        empty: h(Empty, null, withPages(ABOUT)),
        row: (item) => [
          h("a", { href: `/clouds?cloud=${segment(item.name)}` }, item.name),
          h(State, { cloud: item }),
          item.url,
          item.region,
          item.limits.reduce((sum, limit) => sum + limit.vms, 0),
        ],
      }),
    ),
  ];
}

/** @param {{cloud: CloudView}} props */
function State({ cloud }) {
  if (cloud.problem) return h(Badge, { look: "bad", icon: "alert" }, "Unreachable");
  if (cloud.read_only) return h(Badge, { look: "warn", icon: "lock" }, "Read-only");
  return h(Badge, { look: "good", icon: "check" }, "Ready");
}

/** @param {{cloud: CloudView}} props */
function Cloud({ cloud }) {
  const { name, problem, listed_at: listedAt } = cloud;
  return [
    h(
      PageHead,
      {
        title: name,
        back: { href: "/clouds", label: "Clouds" },
        command: `novacron cloud show ${quoted(name)}`,
        actions: [
          action("Replace credentials", () => actions.replaceKey(cloud)),
          !cloud.read_only && action("Make read-only", () => actions.setReadOnly(cloud, true)),
          action("Remove", () => actions.remove(cloud)),
        ],
      },
      h(State, { cloud }),
    ),
    problem &&
      h(
        Band,
        { look: "bad" },
        problem,
        listedAt && [". Its VMs are shown as of ", h(Ago, { at: listedAt })],
      ),
    cloud.read_only &&
      h(
        Band,
        { look: "warn", actions: action("End read-only", () => actions.setReadOnly(cloud, false)) },
        "This cloud is read-only: nothing is changed at the provider.",
      ),
    cloud.unconfirmed.map((creation) =>
      h(
        Band,
        {
          look: "warn",
          actions: action(
            "Clear",
            () => actions.clearUnconfirmed(cloud, creation),
            `Clear the creation of ${creation.vm_name}`,
          ),
        },
        `Attempts to create ${creation.vm_name} got no answer. Up to ${creation.instances} ` +
          `unrecorded instances with the tag novacron=${creation.tag} count against the limit.`,
      ),
    ),
    h(Limits, { cloud }),
    may("cluster:read") && h(Resources, { cloud }),
    h(
      "div",
      { class: "columns wide" },
      h(Maps, { cloud }),
      h(
        Card,
        { title: "Account", class: "long-words" },
        h(Facts, {
          facts: [
            ["URL", cloud.url],
            ["Region", cloud.region],
            ["Endpoint", cloud.endpoint],
            ["Account", cloud.account],
          ],
        }),
      ),
    ),
  ];
}

/** Return a list as the answer for `listing`. @template Item @param {Item[]} items */
function known(items) {
  return { data: { items }, problem: null, reload: () => undefined };
}

/** @param {{cloud: CloudView}} props */
function Limits({ cloud }) {
  return h(
    Card,
    { title: "Monthly limits", actions: action("Set limit", () => actions.setLimit(cloud)) },
    listing({
      answer: known(cloud.limits.map((limit) => ({ ...limit, id: limit.tenant }))),
      label: "Monthly limits",
      head: ["Tenant", "VMs", "Limit", "Spent", "This month", "Next month", "Share of limit"],
      empty: h(Empty, null, "Without a limit, no VM can be created here."),
      row: (limit) => [
        limit.tenant_name,
        limit.vms,
        money(limit.limit, cloud.currency),
        ...[limit.spent, limit.this_month, limit.next_month].map((amount) => [
          money(amount, cloud.currency),
          limit.unpriced.length > 0 &&
            h("span", { title: `No price for ${limit.unpriced.join(", ")}` }, " + unknown"),
        ]),
        h(Meter, { value: limit.percent, max: 100, label: `Limit of ${limit.tenant_name}` }),
      ],
    }),
    h("p", { class: "quiet" }, `A month's cost assumes that all VMs run from now. ${NOT_INCLUDED}`),
  );
}

/** @param {{cloud: CloudView}} props */
function Maps({ cloud }) {
  const maps = actions.MAP_KINDS.flatMap((kind) =>
    Object.entries(cloud[`${kind}s`]).map(([name, target]) => {
      return { id: `${kind}:${name}`, kind, name, target };
    }),
  );
  return h(
    Card,
    { title: "Maps", class: "long-words", actions: action("Add map", () => actions.setMap(cloud)) },
    listing({
      answer: known(maps),
      label: "Maps",
      head: ["Here", "At the provider", ""],
      empty: h(Empty, null, "To create VMs here, map their image, flavor and networks."),
      row: (map) => [
        `${map.kind} ${map.name}`,
        map.target,
        action("Edit", () => actions.setMap(cloud, map), `Edit ${map.kind} ${map.name}`),
      ],
    }),
  );
}

/** @param {{cloud: CloudView}} props */
function Resources({ cloud }) {
  const answer = useRead(`/clouds/${cloud.id}/resources`, changes("vm", "price-list"));
  const { data, problem } = answer;
  const asOf = data && h("span", { class: "quiet" }, "as of ", h(Ago, { at: data.as_of }));
  return h(
    Card,
    { title: "Resources", class: "long-words", actions: asOf },
    data && problem && h(Band, { look: "warn" }, problem.message),
    Object.entries(data?.unlisted ?? {}).map(([kind, why]) =>
      h(Band, { look: "warn" }, `The kind ${kind} cannot be listed: ${why}`),
    ),
    listing({
      answer,
      label: "Resources",
      head: ["Kind", "Name and ID", "Type", "State", "Per month", "VM"],
      empty: h(Empty, null, "The account has no resources in this region."),
      row: (item) => [
        isImage(item) ? "image" : item.kind,
        [item.name && h("div", null, item.name), h("span", { class: "mono quiet" }, item.id)],
        [!isImage(item) && item.type, item.size_gib > 0 && ` ${gib(item.size_gib)}`],
        item.state ?? (item.kind === "snapshot" ? "" : item.instance ? "attached" : "not attached"),
        cloudMoney(item.price, data?.currency),
        ownerOf(cloud, item, answer.reload),
      ],
    }),
  );
}

/** @param {CloudResourceView} item */
function isImage({ kind, type }) {
  return kind === "snapshot" && type === "image";
}

/** @param {CloudView} cloud @param {CloudResourceView} item @param {() => void} reload */
function ownerOf(cloud, item, reload) {
  const path = item.vm && pathOf("vm", item.vm, item.vm);
  if (item.vm) return path ? h("a", { href: path }, item.vm_name) : item.vm_name;
  const label = `Adopt ${item.name || item.id}`;
  return [
    item.orphan && h("div", { class: "warn" }, "Has this cluster's tag, but no VM"),
    item.kind === "instance" &&
      (item.refusal || action("Adopt", () => actions.adopt(cloud, item, reload), label)),
  ];
}
