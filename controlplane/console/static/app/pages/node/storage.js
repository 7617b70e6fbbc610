/** The storage pools and networks of a node, and what migrations to it use. */

import { h } from "../../../vendor/ui.js";
import { gib } from "../../core/format.js";
import { Badge } from "../../parts/badge.js";
import { Card, Facts, Meter } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { Overlays } from "./overlays.js";

/** @import { Inventory, MigrationFacts, NodeView, PoolFacts, UsedSubnet } from "../../api" */

/** @param {{node: NodeView}} props */
export function Storage({ node }) {
  const has = node.inventory;
  if (!has) return h("p", { class: "quiet" }, "Its agent has not reported yet.");
  return [
    h(Card, { title: "Pools" }, h(Pools, { pools: has.pools })),
    h(
      "div",
      { class: "columns" },
      h(Card, { title: "Networks" }, h(Networks, { has })),
      h(Card, { title: "Overlay networks" }, h(Overlays, { node })),
      h(Card, { title: "Migration" }, h(Migration, { facts: has.migration })),
    ),
    has.subnets.length > 0 &&
      h(Card, { title: "Subnets that the node uses itself" }, h(Subnets, { subnets: has.subnets })),
  ];
}

/** @param {{pools: PoolFacts[]}} props */
function Pools({ pools }) {
  if (!pools.length) {
    return h(
      "p",
      null,
      "None: no VM with a disk can run here. Name libvirt's pools in the agent's configuration.",
    );
  }
  return h(
    Table,
    { titles: ["Name", "In use", "Free", "Size", "Files"], label: "Storage and networks" },
    pools.map((pool) =>
      h(
        "tr",
        null,
        h("td", null, pool.name),
        h(
          "td",
          null,
          h(Meter, {
            value: pool.capacity_gib - pool.free_gib,
            max: pool.capacity_gib,
            label: `Pool ${pool.name}`,
            text: `${gib(pool.free_gib)} free`,
          }),
        ),
        h("td", null, gib(pool.free_gib)),
        h("td", null, gib(pool.capacity_gib)),
        h("td", null, pool.shared ? "shared with other nodes" : "only on this node"),
      ),
    ),
  );
}

/** @param {{has: Inventory}} props */
function Networks({ has }) {
  const { networks, bridges } = has;
  return h(Facts, {
    facts: [
      ["Configured", networks.join(", ") || "none"],
      [
        "Bridges",
        bridges.length > 0
          ? bridges.map((each) => h("div", null, each.name, each.vlans && " (with VLANs)"))
          : "none",
      ],
    ],
  });
}

/** @param {{facts: MigrationFacts | null}} props */
function Migration({ facts }) {
  if (!facts)
    return h(
      "p",
      null,
      "No VM can move from or to this node: its agent has reported no address for that.",
    );
  return h(Facts, {
    facts: [
      ["Address", facts.address],
      [
        "Encrypted",
        facts.tls
          ? h(Badge, { look: "good", icon: "check" }, "Yes")
          : [
              h(Badge, { look: "bad", icon: "cross" }, "No certificates"),
              " No VM can move from or to this node. Run ",
              h("code", null, "novacron-agent doctor"),
              " on it.",
            ],
      ],
    ],
  });
}

/** @param {{subnets: UsedSubnet[]}} props */
function Subnets({ subnets }) {
  return h(
    "ul",
    null,
    subnets.map((each) =>
      h(
        "li",
        null,
        h("code", null, each.subnet),
        ` ${each.user}${each.active ? "" : " (stopped)"}`,
      ),
    ),
  );
}
