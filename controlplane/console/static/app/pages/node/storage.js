/** The storage pools and networks of a node, and what migrations to it use. */

import { h } from "../../../vendor/ui.js";
import { segment } from "../../core/api.js";
import { gib } from "../../core/format.js";
import { Badge } from "../../parts/badge.js";
import { Card, Facts, Meter } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { Overlays } from "./overlays.js";

/** @import { Inventory, MigrationFacts, NodeView, PoolFacts, UsedSubnet } from "../../api" */

/** @param {{node: NodeView}} props */
export function Storage({ node }) {
  const has = node.inventory;
  if (!has) return h("p", { class: "quiet" }, "The node's agent has not reported yet.");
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
      h(Card, { title: "Host subnets" }, h(Subnets, { subnets: has.subnets })),
  ];
}

/** @param {{pools: PoolFacts[]}} props */
function Pools({ pools }) {
  if (!pools.length) {
    return h(
      "p",
      null,
      "No storage pools, so VMs with disks cannot run here. Add one on the Storage page.",
    );
  }
  return h(
    Table,
    { titles: ["Name", "In use", "Free", "Size", "Type"], label: "Storage and networks" },
    pools.map((pool) =>
      h(
        "tr",
        null,
        h("td", null, h("a", { href: `/storage/pools/${segment(pool.name)}` }, pool.name)),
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
        h("td", null, pool.shared ? "shared" : "local"),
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
          ? bridges.map((each) =>
              h(
                "div",
                null,
                each.name,
                each.vlans && (each.trunks ? " (with VLANs and trunks)" : " (with VLANs)"),
              ),
            )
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
      "Migration is unavailable: the agent has not reported a migration address.",
    );
  return h(Facts, {
    facts: [
      ["Address", facts.address],
      ["Migration network", facts.network_address || "none"],
      [
        "Encrypted",
        facts.tls
          ? h(Badge, { look: "good", icon: "check" }, "Yes")
          : [
              h(Badge, { look: "bad", icon: "cross" }, "No certificates"),
              " Migration is unavailable. Run ",
              h("code", null, "novacron-agent doctor"),
              " on the node.",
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
