/** Chooses what the form for a new VM begins with: what was used last, and the next free name. */

import { mib } from "../core/format.js";
import { choose, chosen } from "../core/prefs.js";
import { me } from "../core/session.js";
import { table, tables } from "../core/store.js";
import { choices } from "../parts/form.js";
import { networkChoices } from "../parts/networks.js";
import { EMPTY_FORM, halves, nextName } from "./create_order.js";

/** @import { SpecPartsInput, VmRow } from "../api" */
/** @typedef {import("./create_order.js").Form} Form */
/** @typedef {import("./create_order.js").Source} Source */
/** @typedef {import("../core/store.js").Kind} Kind */

/** Return the sizes to choose from; the first is that of the source. @param {Source} source */
export function sizesFor(source) {
  const { vcpus, memory_mib: memory } = source.spec;
  const own = vcpus && memory ? `${vcpus} vCPU · ${mib(memory)}` : "";
  const flavors = tables.flavor
    .all()
    .sort((one, other) => one.memory_mib - other.memory_mib || one.vcpus - other.vcpus)
    .map((each) => ({
      value: `flavor:${each.name}`,
      label: `${each.name}: ${each.vcpus} vCPU · ${mib(each.memory_mib)}`,
    }));
  const first = source.flavor ?? own;
  const origin = source.kind === "template" ? "Template default" : `Same as ${source.name}`;
  return [
    ...(first ? [{ value: "", label: `${origin} (${first})` }] : []),
    ...flavors,
    { value: "own", label: "Custom…" },
  ];
}

/** @param {Kind} kind */
export function isLoaded(kind) {
  const found = table(kind);
  return !found.isAllowed || found.state.value === "ready" || found.state.value === "failed";
}

/**
 * Return what the form's choice stands for.
 * @param {string} from
 * @param {Source | null} vm
 * @returns {Source}
 */
export function sourceOf(from, vm) {
  const [kind = "", name = ""] = halves(from);
  if (kind === "vm" && vm) return vm;
  const template = kind === "template" ? tables.template.find(name) : undefined;
  const spec = /** @type {SpecPartsInput} */ (template?.spec ?? {});
  const { flavor = null, labels = {} } = template ?? {};
  const image = kind === "image" ? name : spec.disks?.[0]?.source?.image;
  const container = image ? tables.image.find(image)?.container : null;
  return { kind: /** @type {Source["kind"]} */ (kind), name, spec, flavor, labels, container };
}

/**
 * Return the form with what was used last where the source leaves it open.
 * @param {Form} form
 * @param {Source} source
 * @returns {Form}
 */
export function withDefaults(form, source) {
  const last = chosen("created", {});
  const sizes = sizesFor(source).map((each) => each.value);
  const size = sizes.includes(form.size)
    ? form.size
    : (sizes.find((each) => each === last.size) ?? sizes[0] ?? "own");
  if (source.kind === "template" || source.kind === "vm") return { ...form, size };
  return {
    ...form,
    size,
    keys: form.keys ?? usual("ssh-key", last.keys, me.peek()?.name ?? ""),
    networks: form.networks ?? usual("network", last.networks, busiestNetwork()),
  };
}

/**
 * Return those of the last time that are still there, else the usual one, or the only one.
 * @param {"ssh-key" | "network"} kind
 * @param {string[] | null | undefined} last
 * @param {string} usualName
 */
function usual(kind, last, usualName) {
  const names = (kind === "network" ? networkChoices() : choices(kind)).map(({ value }) => value);
  const kept = last?.filter((each) => names.includes(each));
  // Those of the last time can be another tenant's.
  if (kept && (kept.length || !last?.length)) return kept;
  if (names.includes(usualName)) return [usualName];
  return names.length === 1 ? names : [];
}

/** Of two that are as busy, take the one that leads outside. */
function busiestNetwork() {
  const all = tables.network.all().filter((network) => !network.uplink);
  all.sort((one, other) => other.vms - one.vms || Number(one.overlay) - Number(other.overlay));
  return all[0]?.name ?? "";
}

/** Return all that VMs can be made from. */
export function allSources() {
  const images = tables.image.all().filter((each) => each.state === "ready" && !each.superseded);
  return [
    ...tables.template.all().map((each) => `template:${each.name}`),
    ...images.map((each) => `${each.format === "iso" ? "cd" : "image"}:${each.name}`),
  ];
}

/** @returns {Form} */
export function firstForm() {
  const last = chosen("created", {});
  const sources = allSources();
  const from = sources.find((each) => each === last.from) ?? sources[0] ?? "";
  const form = { ...EMPTY_FORM, from, vcpus: last.vcpus ?? "2", memoryGib: last.memoryGib ?? "4" };
  return { ...form, ...suggestedName(form, from) };
}

/** @param {Source} vm @returns {Form} */
export function formLike(vm) {
  const labels = Object.entries(vm.labels).map(([key, value]) => `${key}=${value}`);
  return {
    ...EMPTY_FORM,
    from: `vm:${vm.name}`,
    name: freeAfter(vm.name),
    labels: labels.join(" "),
  };
}

/**
 * Return the next free name for VMs of a source, unless the user has typed one.
 * @param {Form} form
 * @param {string} from
 * @returns {Partial<Form>}
 */
export function suggestedName(form, from) {
  const suggested = (/** @type {string} */ each) => {
    const names = chosen("created", {}).names ?? {};
    const [kind, name = ""] = halves(each);
    return freeAfter(names[each] ?? (kind === "template" ? `${name}-0` : (newestName() ?? "vm-0")));
  };
  const isTyped = form.name !== "" && form.name !== suggested(form.from);
  return isTyped ? {} : { name: suggested(from) };
}

function newestName() {
  const all = table("vm").all();
  /** @type {VmRow | undefined} */
  let newest;
  for (const vm of all) if (!newest || vm.created_at > newest.created_at) newest = vm;
  return newest?.name;
}

/** @param {string} name */
function freeAfter(name) {
  const taken = new Set(
    table("vm")
      .all()
      .map((vm) => vm.name),
  );
  return nextName(name, (each) => taken.has(each));
}

/**
 * @param {Form} form
 * @param {Source} source
 * @param {string} name of the last VM
 */
export function remember(form, source, name) {
  if (source.kind === "vm") return;
  const before = chosen("created", {});
  const { size, keys, networks } = withDefaults(form, source);
  const isImage = source.kind !== "template";
  choose("created", {
    ...before,
    from: form.from,
    names: { ...before.names, [form.from]: name },
    vcpus: form.vcpus,
    memoryGib: form.memoryGib,
    ...(size ? { size } : {}),
    ...(isImage ? { keys, networks } : {}),
  });
}
