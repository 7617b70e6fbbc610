/** Creates, scales, updates, rolls back and deletes VM groups. */

import { h } from "../../../vendor/ui.js";
import { segment, send } from "../../core/api.js";
import { counted, quoted, sentence } from "../../core/format.js";
import { go, vmGroupPath } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { choices, numberOf, openForm } from "../../parts/form.js";
import { ask } from "../../parts/overlay.js";
import { Band, Facts } from "../../parts/page.js";

/** @import { GroupMemberView, VersionView, VmGroupPlan, VmGroupView } from "../../api" */
/** @import { FormField, Values } from "../../parts/form.js" */

const NAMES_SHOWN = 20;
/** The label and the command's option of each wait. */
const TIMES = {
  replace_after_s: ["Failure time before replacement", "replace-after"],
  ready_within_s: ["Start timeout", "ready-within"],
  settle_s: ["Settle time of a new member", "settle"],
  notice_s: ["Shutdown notice", "notice"],
  warm_up_s: ["Autoscaling warm-up of a new member", "warm-up"],
};

/** @type {FormField[]} */
const SIZE_FIELDS = [
  { name: "autoscales", label: "Autoscale by CPU use", type: "check", pointer: [] },
  { name: "count", label: "Members", type: "number", required: true, when: (v) => !v.autoscales },
  scalingField("min", "Minimum members"),
  scalingField("max", "Maximum members"),
  scalingField("target_cpu", "Target CPU use in percent"),
];
/** @type {FormField} */
const READY = {
  name: "ready",
  label: "Readiness check",
  required: true,
  hint: "agent (needs qemu-guest-agent), tcp:5432, http:80/health or load-balancer",
};
/** @type {FormField} */
const SPREAD = { name: "spread", label: "Spread over node label", hint: "optional, such as rack" };
/** @type {FormField} */
const OLD_FIRST = {
  name: "old_first",
  label: "Remove an old member before adding a new one",
  type: "check",
  hint: "Updates then need no spare quota or capacity, but one member fewer is ready.",
};
/** @type {FormField} */
const USER_DATA = {
  name: "user_data",
  label: "cloud-init user data",
  type: "lines",
  pointer: "/cloud_init",
};

/** @param {string} name @param {string} label @returns {FormField} */
function scalingField(name, label) {
  const when = (/** @type {Values} */ values) => !!values.autoscales;
  return { name, label, type: "number", required: true, pointer: `/scaling/${name}`, when };
}

/** @param {VmGroupView} [group] */
export function notWritable(group) {
  const deleting = group?.deleting ? "it is being deleted" : "";
  return forbidden("vm-groups:write") || forbidden("vms:write") || deleting;
}

/** @param {VmGroupView} group @returns {import("../../parts/overlay.js").Item[]} */
export function groupActions(group) {
  const not = notWritable(group);
  const isFirst = group.versions.length < 2 ? "it has no earlier version that worked" : "";
  return [
    { label: "Scale…", not, run: () => change(group, "Scale", SIZE_FIELDS) },
    { label: "Update…", not, run: () => update(group) },
    { label: "Roll back…", not: not || isFirst, run: () => rollBack(group) },
    { label: "Edit settings…", not, run: () => editSettings(group) },
    // This also saves the remaining members of a group that is being deleted.
    { label: "Delete and keep the VMs…", not: notWritable(), run: () => release(group) },
    { label: "Delete…", icon: "cross", danger: true, not, run: () => remove(group) },
  ];
}

export function addGroup() {
  const options = () => choices("template", "choose one");
  /** @param {Values} values */
  const orderOf = (values) => ({ ...bodyOf(values), name: values.name, template: values.template });
  openForm({
    title: "Add VM group",
    verb: "Add",
    text:
      "The group deletes members with their disks when they fail for 10 minutes, are outdated or " +
      "are surplus. Attached volumes stay.",
    values: { count: 2, min: 1, target_cpu: 60, ready: "agent" },
    fields: [
      { name: "name", label: "Name", required: true, codes: ["name_taken"] },
      { name: "template", label: "Template", type: "choice", required: true, options },
      ...SIZE_FIELDS,
      READY,
      SPREAD,
      USER_DATA,
    ],
    command: (values) => commandOf("create", values.name || "NAME", changesOf(values, {})),
    send: (values, key) => send("POST", "/vm-groups", orderOf(values), { key }),
    after: ({ name }) => go(vmGroupPath(name)),
  });
}

/** @param {VmGroupView} group */
function update(group) {
  const unchanged = "unchanged";
  change(group, "Update", [
    {
      name: "template",
      label: "Template",
      type: "choice",
      hint: `Now ${group.versions.at(-1)?.template}. A template brings its own image.`,
      options: () => choices("template", unchanged),
    },
    {
      name: "image",
      label: "Image",
      type: "choice",
      hint: `Now ${group.versions.at(-1)?.image || "none"}.`,
      options: () => choices("image", unchanged),
    },
    { ...USER_DATA, hint: "Leave empty to keep the present data." },
    READY,
    OLD_FIRST,
  ]);
}

/** @param {VmGroupView} group */
function editSettings(group) {
  // A cell of an older release has fewer.
  const known = Object.entries(TIMES).filter(([name]) => name in group.times);
  /** @type {FormField[]} */
  const times = known.map(([name, [label]]) => {
    const pointer = `/times/${name}`;
    return { name, label: `${label} in seconds`, type: "number", required: true, pointer };
  });
  change(group, "Edit", [READY, SPREAD, OLD_FIRST, ...times]);
}

/**
 * Open a form that sends only what was edited. If members would be deleted, it shows the plan first.
 * @param {VmGroupView} group
 * @param {"Scale" | "Update" | "Edit"} action
 * @param {FormField[]} fields
 */
function change(group, action, fields) {
  const { count, scaling, ready, spread, old_first, times } = group;
  const limits = scaling ?? { min: Math.max(count, 1), target_cpu: 60 };
  const before = { count, ready, spread, old_first, autoscales: !!scaling, ...limits, ...times };
  const path = /** @type {const} */ (`/vm-groups/${segment(group.id)}`);
  const verb = action === "Edit" ? "Save" : action;
  openForm({
    title: `${action} ${group.name}`,
    verb,
    values: before,
    fields,
    command: (values) => commandOf("set", group.name, changesOf(values, before)),
    async confirm(values) {
      const answer = await send("PATCH", path, changesOf(values, before), {
        query: { dry_run: true },
      });
      const plan = /** @type {VmGroupPlan} */ (answer);
      if (action !== "Update" && !plan.removed.length && !plan.warnings.length) return null;
      return { title: `${action} ${group.name}?`, text: h(Plan, plan), verb };
    },
    send: (values, key) => send("PATCH", path, changesOf(values, before), { key }),
  });
}

/** @param {VmGroupPlan} plan */
function Plan({ group, added, replaced, removed, kept, warnings }) {
  const order = `one at a time, ${group.old_first ? "old" : "new"} member first`;
  const isDeleting = replaced.length + removed.length > 0;
  return [
    warnings.map((text) => h(Band, { look: "warn" }, sentence(text))),
    h(Facts, {
      facts: [
        ["Version", versionText(group.versions.at(-1))],
        ["Added", added > 0 && counted(added, "member")],
        ["Deleted", listed(removed)],
        ["Replaced", replaced.length > 0 && `${listed(replaced)} (${order})`],
        ["Kept", kept.length > 0 && `${listed(kept)} (protected, stopped or recently started)`],
      ],
    }),
    isDeleting && h("p", null, h("strong", null, "Their disks are deleted."), " Volumes stay."),
    !isDeleting && !added && h("p", null, "No member changes."),
  ];
}

/** @param {VmGroupView} group */
function rollBack({ id, name, versions, members }) {
  const previous = versions.at(-2);
  const names = deletable(members.filter(({ version }) => version !== previous?.number));
  const replaced = names.length ? " These members are replaced, and their disks deleted:" : "";
  ask({
    title: `Roll back ${name}?`,
    text: `The group returns to version ${versionText(previous)}.${replaced}`,
    names,
    isFinal: false,
    verb: "Roll back",
    run: () => send("POST", `/vm-groups/${segment(id)}/actions/rollback`),
  });
}

/** @param {VmGroupView} group */
function remove({ id, name, members }) {
  const names = deletable(members);
  const kept = members.filter(({ kept }) => kept).map((vm) => `${vm.vm_name} (${vm.kept})`);
  ask({
    title: `Delete the VM group ${name}?`,
    text: [
      kept.length > 0 && h("p", null, `These stay as ordinary VMs: ${listed(kept)}.`),
      h("p", null, names.length ? "These VMs are deleted with their disks:" : "No VM is deleted."),
    ],
    names,
    verb: "Delete",
    run: () => send("DELETE", `/vm-groups/${segment(id)}`),
  });
}

/** @param {VmGroupView} group */
function release({ id, name }) {
  ask({
    title: `Delete the VM group ${name}, and keep its VMs?`,
    text: "Its members become ordinary VMs, which nothing replaces, updates or scales.",
    verb: "Delete the group",
    run: () => send("POST", `/vm-groups/${segment(id)}/actions/release`),
  });
}

/** @param {VmGroupView} group @param {GroupMemberView} member */
export function releaseMember({ id, name }, { vm, vm_name }) {
  ask({
    title: `Release ${vm_name} from ${name}?`,
    text:
      "It becomes an ordinary VM, which the group no longer replaces or deletes. The group adds " +
      "a member if it then has too few.",
    verb: "Release",
    run: () => send("POST", `/vm-groups/${segment(id)}/members/${segment(vm)}/actions/release`),
  });
}

/** @param {GroupMemberView[]} members */
function deletable(members) {
  return members.filter(({ kept }) => !kept).map(({ vm_name }) => vm_name);
}

/** @param {string[]} names */
function listed(names) {
  const more = names.length > NAMES_SHOWN ? ` and ${names.length - NAMES_SHOWN} more` : "";
  return names.slice(0, NAMES_SHOWN).join(", ") + more;
}

/** @param {VersionView} [version] */
export function versionText(version) {
  if (!version) return "";
  return `${version.number} (${[version.template, version.image].filter(Boolean).join(", ")})`;
}

/** Return a form's values as a request. @param {Values} values @returns {Values} */
function bodyOf(values) {
  /** @param {string[]} names */
  const numbers = (names) => Object.fromEntries(names.map((n) => [n, numberOf(values[n])]));
  return {
    template: values.template || undefined,
    image: values.image || undefined,
    cloud_init: values.user_data ? { user_data: values.user_data } : undefined,
    count: values.autoscales ? undefined : numberOf(values.count),
    scaling: values.autoscales ? numbers(["min", "max", "target_cpu"]) : null,
    ready: values.ready?.trim(),
    spread: values.spread?.trim() || null,
    old_first: values.old_first,
    times: numbers(Object.keys(TIMES)),
  };
}

/** Return the fields of a request that differ. @param {Values} values @param {Values} before */
function changesOf(values, before) {
  const old = bodyOf(before);
  const fields = Object.entries(bodyOf(values));
  return Object.fromEntries(
    fields.filter(([k, v]) => JSON.stringify(v) !== JSON.stringify(old[k])),
  );
}

/** @param {string} verb @param {string} name @param {Values} body */
function commandOf(verb, name, { cloud_init, scaling, old_first, times, ...plain }) {
  const waits = Object.entries(TIMES).map(([field, [, option]]) => {
    return [option, times?.[field] === undefined ? undefined : `${times[field]}s`];
  });
  const options = [...Object.entries({ ...plain, ...scaling }), ...waits]
    .filter(([, value]) => value !== undefined)
    .map(([option, value]) =>
      value === null ? `--no-${option}` : `--${option?.replace("_", "-")} ${quoted(`${value}`)}`,
    );
  const flags = [
    scaling === null && "--no-autoscaling",
    old_first !== undefined && (old_first ? "--old-first" : "--new-first"),
    cloud_init && "--user-data FILE",
  ];
  return ["novacron vm-group", verb, quoted(name), ...options, ...flags].filter(Boolean).join(" ");
}
