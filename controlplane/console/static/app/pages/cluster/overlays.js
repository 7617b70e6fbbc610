/** Shows which replica serves the databases of overlay networks, or why changes wait. */

import { h } from "../../../vendor/ui.js";
import { Badge } from "../../parts/badge.js";
import { Ago, Band, Card, Facts, withPages } from "../../parts/page.js";

/** @import { OvnService, ReplicaView } from "../../api" */

const STEP_DOWN = "Until then, make another replica the leader";

/** Why changes wait, and what helps. @type {Record<string, (ovn: OvnService) => string>} */
const WAITS = {
  starting: ({ replica }) => `The databases on ${replica} are starting.`,
  not_installed: ({ replica }) =>
    `OVN is not installed on the leader ${replica}. Run the site playbook to install it. ` +
    `${STEP_DOWN}.`,
  failed: ({ replica, why }) =>
    `The databases on ${replica} failed to start${why && `: ${why}`}. See the log of novacron-controlplane there. ${STEP_DOWN}.`,
  too_new: ({ replica, release }) =>
    `OVN ${release} on ${replica} would stop all traffic on older nodes. Upgrade the nodes ` +
    `listed on the Overview. ${STEP_DOWN}, if one has the older OVN.`,
  recovering: () => "Waiting for nodes to report after the restore.",
};

/** @param {{ovn: OvnService, replicas: ReplicaView[]}} props */
export function Overlays({ ovn, replicas }) {
  const isServed = ovn.state === "serving";
  const others = replicas.filter((each) => each.name !== ovn.replica);
  /** @param {boolean} hasCopy */
  const names = (hasCopy) =>
    others.flatMap((each) => (each.has_ovn_copy === hasCopy ? each.name : [])).join(", ");
  const lacking = isServed && names(false);
  return h(
    Card,
    { title: "Overlay network databases" },
    !isServed && h(Waits, { ovn }),
    h(Facts, {
      facts: [
        [
          "Served by",
          isServed && [
            h(Badge, { look: "good", icon: "check" }, ovn.replica),
            " ",
            h(Ago, { at: ovn.since }),
          ],
        ],
        ["OVN", ovn.release],
        ["Copies on", names(true) || "no other replica"],
        [
          "No copy on",
          lacking && [
            h("span", { class: "warn" }, lacking),
            ": if such a replica takes over, guests' connections may pause for two seconds",
          ],
        ],
      ],
    }),
  );
}

/** @param {{ovn: OvnService}} props */
function Waits({ ovn }) {
  return h(
    Band,
    { look: ovn.state === "starting" ? "info" : "warn" },
    h("strong", null, "Guest traffic continues, but network changes are pending."),
    h("div", null, WAITS[ovn.state]?.(ovn)),
    h(
      "small",
      null,
      h(Ago, { at: ovn.since }),
      withPages(" · docs/runbooks/overlay-changes-wait.md"),
    ),
  );
}
