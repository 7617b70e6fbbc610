/** One VM group: its problem, members, load, settings, versions and events. */

import { h } from "../../vendor/ui.js";
import { segment } from "../core/api.js";
import { slowNow } from "../core/clock.js";
import { counted, quoted, sentence } from "../core/format.js";
import { useRead } from "../core/read.js";
import { may } from "../core/session.js";
import { table } from "../core/store.js";
import { Badge } from "../parts/badge.js";
import { Button } from "../parts/button.js";
import { LatestEvents } from "../parts/events.js";
import { openMenu } from "../parts/overlay.js";
import {
  Ago,
  Band,
  Card,
  Command,
  Empty,
  Facts,
  Loading,
  PageHead,
  ProblemBand,
} from "../parts/page.js";
import { Table } from "../parts/table.js";
import { groupActions, notWritable, releaseMember } from "./automation/vm_group_actions.js";
import { GroupState, readyText, scalingText } from "./automation/vm_groups.js";

/** @import { GroupMemberView, PeakView, VmGroupView } from "../api" */

const LIST = "/automation?tab=vm-group";
const LOAD_MS = 30_000;
/** @type {Record<GroupMemberView["state"], [import("../parts/badge.js").Look, string]>} */
const STATES = {
  ready: ["good", "Ready"],
  starting: ["moving", "Starting"],
  failing: ["bad", "Failing"],
  unknown: ["idle", "No check result"],
  stopped: ["idle", "Stopped"],
  unreachable: ["warn", "Node unreachable"],
  leaving: ["warn", "Leaving"],
};

/** @param {{group: string}} props the name or id in the address */
export default function VmGroup({ group: reference }) {
  const groups = table("vm-group");
  // Only the table's version changes when a row is deleted.
  void groups.version.value;
  const group = groups.find(reference);
  const name = group?.name ?? reference;
  return [
    h(
      PageHead,
      {
        title: name,
        isOwned: true,
        back: { href: LIST, label: "VM groups" },
        command: `novacron vm-group show ${quoted(name)}`,
        actions: group && h(Actions, group),
      },
      group && h(GroupState, { group }),
    ),
    h(ProblemBand, { problem: groups.problem.value, retry: () => groups.reload() }),
    group && h(Details, { key: group.id, group }),
    !group && groups.state.value === "loading" && h(Loading, {}),
    !group &&
      groups.state.value === "ready" &&
      h(
        Empty,
        { action: h("a", { class: "button plain", href: LIST }, "See all VM groups") },
        `The VM group ${name} was deleted, or does not exist in this tenant.`,
      ),
  ];
}

/** @param {VmGroupView} group */
function Actions(group) {
  const actions = groupActions(group);
  return [
    actions
      .slice(0, 2)
      .map(({ label, not, run }) => h(Button, { not, onClick: run }, label.replace("…", ""))),
    h(Button, {
      icon: "more",
      label: "More actions",
      opens: true,
      onClick: (event) => openMenu(event, actions.slice(2), group.name),
    }),
  ];
}

/** @param {{group: VmGroupView}} props */
function Details({ group }) {
  const { times, members, wanted, count, outdated } = group;
  const mayReadLoad = may("metrics:read") && may("events:read");
  const { data: load } = useRead(
    mayReadLoad ? `/vm-groups/${segment(group.id)}/load` : null,
    [group.ready_members, Math.floor(slowNow.value / LOAD_MS)],
    { query: { timezone: Intl.DateTimeFormat().resolvedOptions().timeZone } },
  );
  const cpu = load?.cpu_percent ?? null;
  /** @type {[string, import("../../vendor/ui.js").Children][]} */
  const size = [
    ["Members", readyText(group)],
    ["Scheduled peak", wanted !== count && `${wanted} members instead of ${count}`],
    ["Update", outdated > 0 && `${counted(outdated, "member")} left to replace`],
    ["CPU use", load && (cpu === null ? "No metrics" : `${Math.round(cpu)} %`)],
    ["Autoscaling", scalingText(group)],
    ["Warm-up", !!group.scaling && "warm_up_s" in times && span(times.warm_up_s)],
    ["Spread", group.spread ? `Over the node label ${group.spread}` : "Over nodes"],
  ];
  /** @type {typeof size} */
  const settings = [
    ["Readiness check", group.ready],
    ["Self-healing", `After ${span(times.replace_after_s)} of failure; disks are deleted`],
    ["Updates", `${group.old_first ? "Old" : "New"} member first`],
    ["Start timeout", span(times.ready_within_s)],
    ["Settle time", span(times.settle_s)],
    ["Shutdown notice", span(times.notice_s)],
  ];
  return [
    group.problem && h(Band, { look: "bad" }, group.problem),
    group.warnings.map((text) => h(Band, { look: "warn" }, sentence(text))),
    load?.suggested_peak && h(Peak, { name: group.name, peak: load.suggested_peak }),
    h(
      "div",
      { class: "columns" },
      h(Card, { title: "Size" }, h(Facts, { facts: size })),
      h(Card, { title: "Settings" }, h(Facts, { facts: settings })),
    ),
    h(
      Card,
      { title: "Members" },
      members.length
        ? h(
            Table,
            { titles: ["VM", "State", "Address", "Version", "Next", ""], label: "Members" },
            members.map((member) => memberRow(group, member)),
          )
        : h("p", { class: "quiet" }, "None."),
    ),
    h(Versions, group),
    h(Card, { title: "Recent events" }, h(LatestEvents, { object: group.id, last: 8 })),
  ];
}

/** @param {VmGroupView} group @param {GroupMemberView} member */
function memberRow(group, member) {
  const { vm, vm_name, state, detail, kept, address, version, next } = member;
  const onClick = () => releaseMember(group, member);
  const [look, word] = STATES[state] ?? ["idle", state];
  const notes = [detail, kept !== state && kept].filter(Boolean).join("; ");
  return h(
    "tr",
    { key: vm },
    h("td", null, h("a", { href: `/vms/${segment(vm)}` }, vm_name)),
    h("td", null, h("span", null, h(Badge, { look }, word), " ", notes)),
    h("td", null, h("span", { class: "mono" }, address || "–")),
    h("td", null, version),
    h("td", null, sentence(next) || "–"),
    h("td", null, h(Button, { not: notWritable(), onClick }, "Release")),
  );
}

/** @param {VmGroupView} group */
function Versions({ versions }) {
  const titles = ["Version", "Template", "Image", "User data", "Check", "Created"];
  const rows = [...versions].reverse().map((version, index) => {
    const role = [version.proven ? " (current)" : " (current, unproven)", " (previous)"][index];
    const cells = [
      `${version.number}${role ?? ""}`,
      version.template,
      version.image || "–",
      version.has_cloud_init ? "Yes" : "No",
      version.ready,
      h(Ago, { at: version.created_at }),
    ];
    return h("tr", { key: version.number }, ...cells.map((cell) => h("td", null, cell)));
  });
  return h(Card, { title: "Versions" }, h(Table, { titles, label: "Versions" }, rows));
}

/** @param {{name: string, peak: PeakView}} props */
function Peak({ name, peak: { start, end, min, days, timezone } }) {
  const text =
    `novacron schedule create ${name}-peak --vm-group ${name} --from ${start} --to ${end} ` +
    `--min ${min}${days.map((day) => ` --day ${day}`).join("")} --timezone ${quoted(timezone)}`;
  return h(
    Band,
    { look: "info", actions: h(Command, { text }) },
    `The load has a regular peak. Schedule at least ${counted(min, "member")} from ${start} to `,
    `${end} (${timezone}) ${days.length ? "on workdays" : "daily"}, so that they are ready in time.`,
  );
}

/** Return a setting's duration without rounding it. @param {number} seconds */
function span(seconds) {
  return seconds % 60 || !seconds ? `${seconds} s` : `${seconds / 60} min`;
}
