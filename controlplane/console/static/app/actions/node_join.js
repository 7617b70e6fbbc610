/** The dialog that lets a new node in: a token that works once, with the ready command. */

import { h, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, newKey, send } from "../core/api.js";
import { time } from "../core/format.js";
import { useRead } from "../core/read.js";
import { nodePath } from "../core/router.js";
import { may } from "../core/session.js";
import { table } from "../core/store.js";
import { Button, Copy } from "../parts/button.js";
import { CheckField, errorAt, otherFaults, TextField } from "../parts/fields.js";
import { Dialog } from "../parts/overlay.js";
import { Band, ProblemBand } from "../parts/page.js";

/** @import { NewJoinTokenView } from "../api" */

const AGENT = "/opt/novacron/current/agent/bin/novacron-agent";
const ENDPOINTS_MAX = 3;

/** @param {{close: () => void, made?: () => void}} props */
export function JoinDialog({ close, made }) {
  const key = useRef(newKey()).current;
  const [name, setName] = useState("");
  const [needsApproval, setNeedsApproval] = useState(false);
  const [token, setToken] = useState(/** @type {NewJoinTokenView | null} */ (null));
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  const make = async () => {
    setProblem(null);
    const nodes = name.split(/[\s,]+/).filter(Boolean);
    try {
      const order = { nodes, needs_approval: needsApproval };
      setToken(await send("POST", "/join-tokens", order, { key }));
      made?.();
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
    }
  };
  return h(
    Dialog,
    {
      title: "Add node",
      onClose: close,
      wide: token !== null,
      actions: token
        ? h(Button, { onClick: close }, "Close")
        : [
            h(Button, { onClick: close }, "Cancel"),
            h(
              Button,
              { look: "primary", type: "submit", form: "join", onClick: make },
              "Create token",
            ),
          ],
    },
    token
      ? h(Ready, { token })
      : h(
          "form",
          { id: "join", onSubmit: (/** @type {Event} */ event) => event.preventDefault() },
          h(
            "p",
            null,
            "The node needs the NovaCron agent. The playbook ",
            h("code", null, "add_node"),
            " installs the agent and enrols the node. To enrol it manually, create a join token, ",
            "which is valid for one use within 15 minutes.",
          ),
          h(TextField, {
            label: "Node name",
            value: name,
            onChange: setName,
            hint: "A name such as n4, or a pattern such as rack1-*. Leave empty to allow any node.",
            error: errorAt(problem, "/nodes"),
            autofocus: true,
          }),
          h(CheckField, {
            label: "Require approval",
            checked: needsApproval,
            onChange: setNeedsApproval,
          }),
          h(ProblemBand, { problem: otherFaults(problem, ["/nodes"]) }),
        ),
  );
}

/**
 * The command for the node, and the news that it has joined.
 * @param {{token: NewJoinTokenView}} props
 */
function Ready({ token }) {
  const { data: cluster } = useRead(may("cluster:read") ? "/cluster" : null);
  const joined = table("node")
    .all()
    .find((each) => each.created_at > token.created_at);
  const urls = (cluster?.replicas ?? []).map((each) => each.url);
  const endpoints = (urls.length ? urls : [location.origin]).slice(0, ENDPOINTS_MAX);
  const command = [
    `runuser -u novacron-agent -- ${AGENT} join --token-file - \\`,
    ...endpoints.map((url) => `    --endpoint ${url} \\`),
    `    <<<'${token.token}'`,
  ].join("\n");
  return [
    h("p", null, `Run this as root on ${token.nodes.join(" or ") || "the new machine"}:`),
    h(
      "div",
      { class: "to-copy" },
      h("pre", null, command),
      h(Copy, { text: command, label: "Copy the command" }),
    ),
    h(
      "p",
      { class: "quiet" },
      "The token will not be shown again. It is valid for one use, until " +
        `${time(token.expires_at)}.`,
      token.needs_approval && " Afterwards, approve the node on the Cluster page.",
    ),
    joined
      ? h(Band, { look: "good" }, h("a", { href: nodePath(joined) }, joined.name), " has joined.")
      : h("p", { role: "status" }, "Waiting for the node…"),
  ];
}
