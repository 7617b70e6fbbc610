/** Replicas, the leader, and the members of etcd. */

import { h, useEffect } from "../../../vendor/ui.js";
import { shutDown } from "../../actions/shutdown.js";
import { send } from "../../core/api.js";
import { bytes } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { listing } from "../../parts/listing.js";
import { attempt } from "../../parts/notices.js";
import { ask } from "../../parts/overlay.js";
import { Ago, Band, Card, Empty, Facts, Loading, ProblemBand } from "../../parts/page.js";
import { Overlays } from "./overlays.js";

/** @import { RestoreView } from "../../api" */

const LOOK_MS = 5000;

/** Read the cluster's state now and every few seconds while the page is seen. */
export function useCluster() {
  const answer = useRead("/cluster");
  useEffect(() => {
    const timer = setInterval(() => {
      if (!document.hidden) void answer.reload();
    }, LOOK_MS);
    return () => clearInterval(timer);
  }, []);
  return answer;
}

export function ControlPlane() {
  const { data: cluster, problem, reload } = useCluster();
  if (!cluster) return problem ? h(ProblemBand, { problem, retry: reload }) : h(Loading, {});
  const { leader, replicas, members, store } = cluster;
  return [
    h(ProblemBand, { key: "problem", problem }),
    h(RestoreBand, { key: "restore", restore: cluster.restore }),
    cluster.clock_doubt &&
      h(
        Band,
        { key: "clock", look: "warn" },
        `Schedules, expiry and retention are on hold: ${cluster.clock_doubt.detail}.`,
      ),
    !leader &&
      h(
        Band,
        { key: "leader", look: "bad" },
        "The cluster has no leader, so changes are not possible. VMs keep running. Check the " +
          "replicas' logs and the etcd members below.",
      ),
    h(
      Card,
      {
        key: "replicas",
        title: "Replicas (control-plane servers)",
        actions: h(
          Button,
          {
            not:
              forbidden("cluster:write") ||
              (replicas.length < 2 ? "there is no other replica" : ""),
            onClick: stepDown,
          },
          "Change leader",
        ),
      },
      listing({
        answer: { data: { items: replicas }, problem: null, reload },
        label: "Replicas",
        head: ["Name", "State", "Address", "Agent address", "Version"],
        empty: h(Empty, null, "No replica is registered."),
        row: (replica) => [
          replica.name,
          replica.name === leader?.replica &&
            h(
              "span",
              null,
              h(Badge, { look: "good", icon: "check" }, "Leader"),
              " ",
              leader.since && h(Ago, { at: leader.since }),
            ),
          h("a", { href: replica.url, target: "_blank", rel: "noreferrer" }, replica.url),
          replica.agent_address,
          replica.version,
        ],
      }),
    ),
    cluster.ovn && h(Overlays, { key: "overlays", ovn: cluster.ovn, replicas }),
    h(
      Card,
      {
        key: "etcd",
        title: "etcd (cluster database)",
        actions: h(
          Button,
          {
            not: forbidden("cluster:write"),
            onClick: () =>
              attempt("Reclaim space in etcd", () =>
                send("POST", "/cluster/actions/repair-store", {}),
              ),
          },
          "Reclaim space",
        ),
      },
      h("p", { class: store.room === "enough" ? "quiet" : "warn" }, store.detail),
      listing({
        answer: { data: { items: members }, problem: null, reload },
        label: "etcd members",
        head: ["Member", "State", "Size", "Version"],
        empty: h(Empty, null, "No etcd member is reachable."),
        row: (member) => [
          member.endpoint || member.id,
          member.reachable
            ? h(
                "span",
                null,
                h(Badge, { look: "good", icon: "check" }, member.is_leader ? "Leader" : "Online"),
                member.alarms.map((alarm) => h("span", { class: "bad" }, ` ${alarm}`)),
              )
            : h(
                "span",
                null,
                h(Badge, { look: "bad", icon: "cross" }, "Unreachable"),
                ` ${member.problem}`,
              ),
          member.reachable && `${bytes(member.db_in_use_bytes)} of ${bytes(member.db_size_bytes)}`,
          member.version,
        ],
      }),
    ),
    h(
      Card,
      {
        key: "facts",
        title: "This cluster",
        actions: h(Button, { not: forbidden("cluster:write"), onClick: shutDown }, "Shut down…"),
      },
      h(Facts, {
        facts: [
          ["Name", cluster.cell],
          ["Version", cluster.version],
          ["Nodes", `${cluster.nodes.ready} online, ${cluster.nodes.silent} unreachable`],
        ],
      }),
    ),
  ];
}

/** @param {{restore: RestoreView | null}} props */
function RestoreBand({ restore }) {
  if (restore?.awaits_review && !restore.recovering)
    return h(
      Band,
      { look: "warn" },
      "The cluster was restored from a backup, so automation stops and deletes nothing. ",
      h("a", { href: "/cluster?tab=restore" }, "Review the restore"),
    );
  if (!restore?.recovering) return null;
  return h(
    Band,
    { look: "warn" },
    "The cluster was restored from a backup. No VMs are started or migrated until these nodes " +
      `have reported their VMs: ${restore.waits_for.join(", ")}. `,
    "If a node is permanently lost, confirm on its page that it is off.",
  );
}

function stepDown() {
  ask({
    title: "Change the leader?",
    text: "Changes pause for a few seconds. VMs and their consoles are not affected.",
    verb: "Step down",
    run: () => send("POST", "/cluster/actions/step-down", {}),
  });
}
