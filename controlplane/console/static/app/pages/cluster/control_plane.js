/** Replicas, the leader, and the members of etcd. */

import { h, useEffect } from "../../../vendor/ui.js";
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
    !leader &&
      h(
        Band,
        { key: "leader", look: "bad" },
        "No replica leads, so nothing can be changed. VMs run on. Look at the replicas' logs and at etcd's members below.",
      ),
    h(
      Card,
      {
        key: "replicas",
        title: "Replicas",
        actions: h(
          Button,
          {
            not:
              forbidden("cluster:write") ||
              (replicas.length < 2 ? "there is no other replica" : ""),
            onClick: stepDown,
          },
          "Let another one lead",
        ),
      },
      listing({
        answer: { data: { items: replicas }, problem: null, reload },
        label: "Replicas",
        head: ["Name", "", "Address", "For agents", "Release"],
        empty: h(Empty, null, "No replica is registered."),
        row: (replica) => [
          replica.name,
          replica.name === leader?.replica &&
            h(
              "span",
              null,
              h(Badge, { look: "good", icon: "check" }, "Leads"),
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
        title: "etcd, which holds the records",
        actions: h(
          Button,
          {
            not: forbidden("cluster:write"),
            onClick: () =>
              attempt("Free space in etcd", () =>
                send("POST", "/cluster/actions/repair-store", {}),
              ),
          },
          "Free space",
        ),
      },
      h("p", { class: store.room === "enough" ? "quiet" : "warn" }, store.detail),
      listing({
        answer: { data: { items: members }, problem: null, reload },
        label: "Members of etcd",
        head: ["Member", "", "Size", "Release"],
        empty: h(Empty, null, "No member answers."),
        row: (member) => [
          member.endpoint || member.id,
          member.reachable
            ? h(
                "span",
                null,
                h(Badge, { look: "good", icon: "check" }, member.is_leader ? "Leads" : "Answers"),
                member.alarms.map((alarm) => h("span", { class: "bad" }, ` ${alarm}`)),
              )
            : h(
                "span",
                null,
                h(Badge, { look: "bad", icon: "cross" }, "Silent"),
                ` ${member.problem}`,
              ),
          member.reachable && `${bytes(member.db_in_use_bytes)} of ${bytes(member.db_size_bytes)}`,
          member.version,
        ],
      }),
    ),
    h(
      Card,
      { key: "facts", title: "This cell" },
      h(Facts, {
        facts: [
          ["Name", cluster.cell],
          ["Release", cluster.version],
          ["Nodes", `${cluster.nodes.ready} heard, ${cluster.nodes.silent} silent`],
        ],
      }),
    ),
  ];
}

/** @param {{restore: RestoreView | null}} props */
function RestoreBand({ restore }) {
  if (!restore?.recovering) return null;
  return h(
    Band,
    { look: "warn" },
    `The cell was restored from a backup. Until these nodes have reported their VMs, none is started or moved: ${restore.waits_for.join(", ")}. `,
    "If one never returns, confirm on its page that it is off.",
  );
}

function stepDown() {
  ask({
    title: "Let another replica lead?",
    text: "Changes wait for some seconds. VMs and their consoles are not touched.",
    verb: "Step down",
    run: () => send("POST", "/cluster/actions/step-down", {}),
  });
}
