/** The first part of a VM's page: its screen, addresses, size and usage. */

import { h } from "../../../vendor/ui.js";
import { gib, mib } from "../../core/format.js";
import { vmPath } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Labels } from "../../parts/badge.js";
import { Button, Copy } from "../../parts/button.js";
import { LatestEvents } from "../../parts/events.js";
import { openDialog } from "../../parts/overlay.js";
import { Ago, Card, Facts } from "../../parts/page.js";
import { UsageCard } from "../../parts/usage.js";
import { ChangeDialog } from "./change.js";
import { ContainerCard } from "./container.js";
import { AddDisk } from "./disks.js";
import { hardwareWords } from "./hardware.js";
import { maximumText, NextSize } from "./next_size.js";
import { AfterLoss } from "./node_loss.js";
import { Picture } from "./picture.js";
import { RelationsCard } from "./relations.js";
import { Tpm } from "./tpm.js";

/** @import { VmRow, VmView } from "../../api" */
/** @import { Relations } from "./relations.js" */

/** The first user of well-known images, by the beginning of their names. @type {[string, string][]} */
const USERS = [
  ["debian", "debian"],
  ["ubuntu", "ubuntu"],
  ["fedora", "fedora"],
  ["rocky", "rocky"],
  ["alma", "almalinux"],
  ["centos", "cloud-user"],
  ["rhel", "cloud-user"],
  ["opensuse", "opensuse"],
  ["arch", "arch"],
  ["alpine", "alpine"],
  ["cirros", "cirros"],
];

/** @param {{vm: VmView, row: VmRow, relations: Relations}} props */
export function SummaryTab({ vm, row, relations }) {
  const { spec } = vm;
  const path = vmPath(row);
  const login = loginOf(vm, relations);
  const floatingIps = relations.isOlder ? table("floating-ip").all() : [];
  const floatingIp = floatingIps.find((address) => address.vm === vm.id);
  return [
    h(
      "div",
      { key: "facts", class: "vm-summary" },
      h(Picture, { vm, row }),
      h(
        Card,
        {
          title: "Configuration",
          actions: h(
            Button,
            {
              not: forbidden("vms:write"),
              onClick: () => void openDialog((close) => h(ChangeDialog, { id: vm.id, close })),
            },
            "Edit",
          ),
        },
        h(Facts, {
          facts: [
            ["Addresses", h(Addresses, { vm })],
            [
              "Floating IP",
              floatingIp && h(Copied, { text: floatingIp.address, name: "the floating IP" }),
            ],
            ["Log in", login && h(Copied, { text: login, name: "the command" })],
            [
              "Size",
              [`${spec.vcpus} vCPU · ${mib(spec.memory_mib)}`, vm.flavor && ` · ${vm.flavor}`],
            ],
            ["Pending size", vm.next_size && h(NextSize, { vm, size: vm.next_size })],
            ["Maximum size", maximumText(vm)],
            ["CPU limit", spec.cpu_limit > 0 && `${spec.cpu_limit} of ${spec.vcpus} vCPU`],
            ["CPU sockets", spec.vcpus > 1 && `${spec.sockets ?? "One per vCPU"}`],
            ["Disks", h(Disks, { vm, path })],
            ["High availability", h(AfterLoss, { vm, isSummary: true })],
            [
              "Start delay",
              spec.ha.start_delay_s > 0 &&
                `VMs below priority ${spec.ha.priority} wait up to ${spec.ha.start_delay_s} s`,
            ],
            [
              "Devices",
              spec.devices.map(({ name, amount }) => `${amount / 1000} × ${name}`).join(", "),
            ],
            ["Hardware", hardwareWords(spec.hardware)],
            ["Secure Boot", vm.status.secure_boot],
            ["TPM", spec.hardware.tpm && h(Tpm, { vm })],
            ["Boot order", spec.boot.order.join(", ")],
            ["Description", vm.description],
            ["Labels", Object.keys(vm.labels).length > 0 && h(Labels, { labels: vm.labels })],
            ["Protected", vm.protected && "Yes (cannot be deleted)"],
            ["Managed", row.adoption === "watched" && "No (watched, read-only)"],
            ["Created", h(Ago, { at: vm.created_at })],
            ["ID", h("span", { class: "mono" }, vm.id)],
            ["UUID", vm.uuid && h("span", { class: "mono" }, vm.uuid)],
          ],
        }),
      ),
    ),
    h(RelationsCard, { key: "relations", row, relations }),
    spec.container && h(ContainerCard, { key: "container", vm, container: spec.container }),
    h(UsageCard, {
      key: "usage",
      path: `/vms/${vm.id}/metrics`,
      vcpus: spec.vcpus,
      memoryMib: spec.memory_mib,
    }),
    h(
      Card,
      {
        key: "activity",
        title: "Recent events",
        actions: h("a", { href: `${path}?tab=activity` }, "All activity"),
      },
      h(LatestEvents, { object: vm.id, last: 6 }),
    ),
  ];
}

/** An address or the like, to be copied. @param {{text: string, name: string}} props */
export function Copied({ text, name }) {
  return h(
    "span",
    { class: "copied" },
    h("span", { class: "mono" }, text),
    h(Copy, { text, label: `Copy ${name}` }),
  );
}

/** All addresses, each with its network where that is known. @param {{vm: VmView}} props */
function Addresses({ vm }) {
  const { nics, addresses } = vm.status;
  const networks = new Map(nics.map((nic) => [nic.address, nic.network]));
  // With one NIC, the guest's address can only be from its network.
  const other = nics.length === 1 ? nics[0].network : "";
  if (!addresses.length) {
    return h("span", { class: "quiet" }, nics.length ? "none known yet" : "no network");
  }
  return h(
    "ul",
    { class: "vm-addresses" },
    addresses.map((address) =>
      h(
        "li",
        { key: address },
        h(Copied, { text: address, name: "the address" }),
        h("span", { class: "quiet" }, networks.get(address) ?? other),
      ),
    ),
  );
}

/**
 * Return the command that logs in; empty if the user is not known.
 * @param {VmView} vm
 * @param {Relations} relations
 */
function loginOf(vm, { data, isOlder }) {
  if (!data && !isOlder) return "";
  const image = vm.spec.disks.find((disk) => disk.source)?.source?.image;
  const found = image && isOlder ? table("image").find(image) : undefined;
  const name = (found ?? data?.items.find(({ kind }) => kind === "image"))?.name ?? image ?? "";
  const user =
    data?.login ||
    found?.catalog?.login ||
    USERS.find(([start]) => name.toLowerCase().startsWith(start))?.[1];
  const [address] = vm.status.addresses;
  return user && address && !vm.spec.container ? `ssh ${user}@${address}` : "";
}

/** @param {{vm: VmView, path: string}} props */
function Disks({ vm, path }) {
  const { disks } = vm.spec;
  const text = disks
    .map(
      ({ name, size_gib }) =>
        `${name} ${gib(size_gib)}${vm.status.encrypted_disks?.includes(name) ? ", encrypted" : ""}`,
    )
    .join(" · ");
  return [
    h("a", { key: "disks", href: `${path}?tab=disks` }, text || "none"),
    " ",
    h(AddDisk, { key: "add", vm, look: "quiet" }),
  ];
}
