/** This cluster as a member of a federation: its join token, its hub, and leaving. */

import { h } from "../../../vendor/ui.js";
import { newKey, send } from "../../core/api.js";
import { useRead } from "../../core/read.js";
import { findMe, forbidden, me } from "../../core/session.js";
import { Button } from "../../parts/button.js";
import { choices, openForm } from "../../parts/form.js";
import { ask } from "../../parts/overlay.js";
import { Card, Empty, Loading, ProblemBand } from "../../parts/page.js";
import { showSecret } from "../../parts/secret.js";
import { changeLabels } from "./actions.js";

const PATH = "/federation/membership";

export function Membership() {
  const isMember = me.value?.is_member;
  const { data, problem, reload } = useRead(isMember ? PATH : null);
  const own = useRead(isMember ? null : "/federation/labels");
  const not = forbidden("cells:write");
  if (!isMember || problem?.code === "state_conflict") {
    const edit = () =>
      changeLabels({ name: "this cluster", labels: own.data?.labels ?? {} }, own.reload);
    const action = h(
      "div",
      null,
      h(Button, { not, onClick: createToken }, "Create join token"),
      " ",
      own.data && h(Button, { not, onClick: edit }, "Edit labels"),
      own.problem && h(ProblemBand, { problem: own.problem, retry: own.reload }),
    );
    return h(Empty, { action }, "This cluster is not a member of a federation.");
  }
  if (!data) return problem ? h(ProblemBand, { problem, retry: reload }) : h(Loading, {});
  const leave = () => {
    const key = newKey();
    ask({
      title: `Leave the hub ${data.hub_name}?`,
      text: "This cluster keeps all tenants and VMs. Accounts from the hub are disabled until you enable them.",
      typed: data.name,
      verb: "Leave",
      run: () => send("DELETE", PATH, undefined, { key }).then(findMe),
    });
  };
  return h(
    Card,
    { title: "Membership", actions: h(Button, { not, look: "danger", onClick: leave }, "Leave") },
    h("p", null, `This cluster is the cell ${data.name} of the hub ${data.hub_name}.`),
    h("p", null, `Roles from the hub count here up to ${data.at_most}.`),
  );
}

function createToken() {
  openForm({
    title: "Create join token",
    verb: "Create",
    text: "With this token, a hub can join this cluster once, within 15 minutes.",
    values: { at_most: "operator", same: [] },
    fields: [
      {
        name: "at_most",
        label: "Highest role of the hub's accounts",
        type: "choice",
        options: ["viewer", "operator", "cluster-admin"].map((value) => ({ value, label: value })),
      },
      {
        name: "same",
        label: "Tenants to share",
        type: "chips",
        hint: "members of the hub's tenant of the same name get their roles here",
        options: () => choices("tenant"),
      },
    ],
    command: (values) => `novacron cell join-token --at-most ${values.at_most}`,
    send: (values, key) =>
      send(
        "POST",
        "/federation/join-tokens",
        { at_most: values.at_most, same: values.same },
        { key },
      ),
    after: ({ token }) => showSecret("Join token", token),
  });
}
