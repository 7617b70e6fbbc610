/** Lets nodes in: join tokens, approvals, certificates. */

import { h } from "../../../vendor/ui.js";
import { joinNode } from "../../actions/node.js";
import { segment, send } from "../../core/api.js";
import { fullTime } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { forbidden } from "../../core/session.js";
import { events } from "../../core/stream.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { listing } from "../../parts/listing.js";
import { attempt } from "../../parts/notices.js";
import { Card, Empty } from "../../parts/page.js";

/** @import { AdmissionView, JoinTokenView } from "../../api" */

export function Joining() {
  // A node that has joined has used its token.
  const news = events.value[0]?.id;
  const tokens = useRead("/join-tokens", [news], { query: { limit: 200 } });
  const admissions = useRead("/admissions", [news], { query: { limit: 500 } });
  const not = forbidden("nodes:write");
  return [
    h(
      Card,
      {
        key: "admissions",
        title: "Node certificates",
        actions: h(
          Button,
          { look: "primary", icon: "plus", not, onClick: () => joinNode(tokens.reload) },
          "Add node",
        ),
      },
      listing({
        answer: admissions,
        label: "Admissions",
        head: ["Node", "Address", "", "Certificate expires", ""],
        empty: h(
          Empty,
          null,
          "No node has joined with a token yet. The Ansible playbooks enrol nodes automatically.",
        ),
        row: (each) => [
          each.name,
          each.address,
          admissionState(each),
          each.expires_at && fullTime(each.expires_at),
          h("span", { class: "buttons" }, admissionButtons(each, not, admissions.reload)),
        ],
      }),
    ),
    h(
      Card,
      { key: "tokens", title: "Unexpired join tokens" },
      listing({
        answer: tokens,
        label: "Join tokens",
        head: ["For", "Expires", "Created by", ""],
        empty: h(Empty, null, "No join tokens. Each token enrols one node."),
        row: (token) => [
          forWhom(token),
          fullTime(token.expires_at),
          token.created_by,
          h(
            Button,
            {
              not,
              onClick: () =>
                attempt("Delete the join token", async () => {
                  await send("DELETE", `/join-tokens/${segment(token.id)}`);
                  tokens.reload();
                }),
            },
            "Delete",
          ),
        ],
      }),
    ),
  ];
}

/** @param {AdmissionView} admission */
function admissionState(admission) {
  if (admission.revoked_at) {
    return h(Badge, { look: "bad", icon: "lock", title: admission.reason }, "Revoked");
  }
  if (!admission.approved) return h(Badge, { look: "warn", icon: "wait" }, "Pending approval");
  return h(Badge, { look: "good", icon: "check" }, "Enrolled");
}

/** @param {AdmissionView} admission @param {string} not @param {() => void} reload */
function admissionButtons(admission, not, reload) {
  const path = `/admissions/${segment(admission.name)}/actions`;
  if (admission.revoked_at) return null;
  const revoke = () =>
    openForm({
      title: `Revoke the certificates of ${admission.name}?`,
      verb: "Revoke",
      text:
        "The node loses access immediately. Its VMs keep running, but cannot be managed until " +
        "it is enrolled again.",
      fields: [{ name: "reason", label: "Reason" }],
      send: ({ reason = "" }, key) => send("POST", `${path}/revoke`, { reason }, { key }),
      after: () => reload(),
    });
  return [
    !admission.approved &&
      h(
        Button,
        {
          key: "approve",
          look: "primary",
          not,
          onClick: () =>
            attempt(`Approve ${admission.name}`, async () => {
              await send("POST", `${path}/approve`, {});
              reload();
            }),
        },
        "Approve",
      ),
    h(Button, { key: "revoke", look: "danger", not, onClick: revoke }, "Revoke"),
  ];
}

/** @param {JoinTokenView} token */
function forWhom({ used_by: user, vault, nodes }) {
  if (user) return `used by ${user}`;
  return vault ? `vault ${vault}` : nodes.join(", ") || "any node";
}
