/** Templates, volumes, flavors and SSH keys: their columns and forms. */

import { h } from "../../../vendor/ui.js";
import { deleteVolume } from "../../actions/deletion.js";
import { acceptOutdated, LocalPoolWarning, poolChoices } from "../../actions/pools.js";
import { send } from "../../core/api.js";
import { gib, mib } from "../../core/format.js";
import { vmPath } from "../../core/router.js";
import { forbidden, may } from "../../core/session.js";
import { Encrypted, Labels } from "../../parts/badge.js";
import { choices, labelsOf, numberOf, openForm } from "../../parts/form.js";
import { networkChoices } from "../../parts/networks.js";
import { attempt } from "../../parts/notices.js";
import { CREATED, DESCRIPTION, NAME } from "./kind.js";
import { protection } from "./protection.js";

/** @import { FlavorView, SshKeyView, TemplateView, VolumeView } from "../../api" */
/** @template Row @typedef {import("./kind.js").Kind<Row>} Kind */

/** @type {Kind<TemplateView>} */
export const TEMPLATE = {
  id: "template",
  title: "Templates",
  noun: "template",
  about: "A template presets the image, size and networks, so that a new VM needs only a name.",
  columns: [
    NAME,
    {
      id: "image",
      title: "Image",
      width: "minmax(110px, 1fr)",
      cell: (row) => row.spec.disks?.[0]?.source?.image ?? row.spec.boot?.kernel ?? "",
    },
    {
      id: "flavor",
      title: "Size",
      width: "minmax(110px, 1fr)",
      cell: (row) =>
        row.flavor ??
        (row.spec.vcpus ? `${row.spec.vcpus} vCPU · ${mib(row.spec.memory_mib ?? 0)}` : ""),
    },
    {
      id: "labels",
      title: "Labels",
      width: "minmax(90px, 1fr)",
      cell: (row) => h(Labels, { labels: row.labels }),
    },
    DESCRIPTION,
    CREATED,
  ],
  make: makeTemplate,
};

function makeTemplate() {
  openForm({
    title: "Add template",
    verb: "Add",
    fields: [
      { name: "name", label: "Name", required: true },
      {
        name: "image",
        label: "Root disk image",
        type: "choice",
        options: () => choices("image", "none"),
        pointer: ["/spec/disks"],
      },
      { name: "flavor", label: "Flavor", type: "choice", options: () => choices("flavor", "none") },
      {
        name: "networks",
        label: "Networks",
        type: "chips",
        options: () => networkChoices(),
        pointer: ["/spec/nics"],
      },
      {
        name: "keys",
        label: "SSH keys",
        type: "chips",
        options: () => choices("ssh-key"),
        pointer: ["/spec/guest"],
      },
      { name: "labels", label: "Labels", hint: "such as tier=gold team=web" },
      { name: "description", label: "Description" },
    ],
    send: (values, key) =>
      send(
        "POST",
        "/templates",
        {
          name: values.name,
          description: values.description ?? "",
          labels: labelsOf(values.labels),
          flavor: values.flavor || null,
          spec: {
            ...(values.image ? { disks: [{ name: "root", source: { image: values.image } }] } : {}),
            ...(values.networks?.length
              ? { nics: values.networks.map((/** @type {string} */ network) => ({ network })) }
              : {}),
            ...(values.keys?.length ? { guest: { ssh_keys: values.keys } } : {}),
          },
        },
        { key },
      ),
  });
}

/** Return where a salvaged volume comes from; empty for others. @param {VolumeView} volume */
function originOf({ salvage }) {
  if (!salvage) return "";
  const origin = `salvaged from ${salvage.vm_name ?? "a deleted VM"}`;
  return salvage.waits ? `${origin}; its node is offline` : origin;
}

/** @type {Kind<VolumeView>} */
export const VOLUME = {
  id: "volume",
  title: "Volumes",
  noun: "volume",
  about: "A volume is a disk that is kept when its VM is deleted. Attach it to one VM at a time.",
  columns: [
    NAME,
    {
      id: "size",
      title: "Size",
      width: "90px",
      right: true,
      order: (row) => row.size_gib,
      cell: (row) => gib(row.size_gib),
    },
    {
      id: "pool",
      title: "Pool",
      width: "minmax(80px, 1fr)",
      order: (row) => row.pool,
      cell: (row) => row.pool,
    },
    {
      id: "encrypted",
      title: "Encryption",
      width: "110px",
      order: (row) => Number(row.encrypted),
      cell: (row) => (row.encrypted ? h(Encrypted, null) : h("span", { class: "quiet" }, "none")),
    },
    {
      id: "vm",
      title: "Attached to",
      width: "minmax(110px, 1.5fr)",
      order: (row) => row.vm_name ?? "",
      cell: (row) =>
        row.vm_name
          ? h(
              "a",
              { href: vmPath({ name: row.vm_name, tenant: row.tenant }, "disks") },
              row.vm_name,
            )
          : h("span", { class: "quiet", title: originOf(row) }, originOf(row) || "not attached"),
    },
    CREATED,
  ],
  remove: deleteVolume,
  more: (row) => [
    row.vm
      ? {
          label: `Detach from ${row.vm_name}`,
          not: forbidden("volumes:write"),
          run: () =>
            attempt(`Detach ${row.name}`, () =>
              send("POST", `/volumes/${row.id}/actions/detach`, {}),
            ),
        }
      : {
          label: "Attach to a VM…",
          not:
            forbidden("volumes:write") || (row.salvage?.waits ? "its node is still offline" : ""),
          run: () => attach(row),
        },
    protection("volume", row),
  ],
  make: () =>
    openForm({
      title: "Add volume",
      verb: "Add",
      values: { size: 10, pool: "default" },
      fields: [
        { name: "name", label: "Name", required: true },
        {
          name: "size",
          label: "Size in GiB",
          type: "number",
          pointer: "/size_gib",
          required: true,
        },
        {
          name: "pool",
          label: "Storage pool",
          type: may("nodes:read") ? "choice" : "text",
          options: poolChoices,
        },
      ],
      send: ({ name, size, pool }, key) =>
        send("POST", "/volumes", { name, size_gib: Number(size), pool }, { key }),
    }),
};

/** @param {VolumeView} volume */
function attach(volume) {
  openForm({
    title: `Attach ${volume.name}`,
    verb: "Attach",
    note: () => h(LocalPoolWarning, { pool: volume.pool }),
    fields: [
      {
        name: "vm",
        label: "VM",
        type: "choice",
        options: () => choices("vm", "choose…"),
        required: true,
      },
      {
        name: "accept_outdated",
        type: "check",
        ...acceptOutdated(volume),
        when: () => !!volume.outdated,
      },
    ],
    send: ({ vm, accept_outdated }, key) =>
      send("POST", `/volumes/${volume.id}/actions/attach`, { vm, accept_outdated }, { key }),
  });
}

/** @type {Kind<FlavorView>} */
export const FLAVOR = {
  id: "flavor",
  title: "Flavors",
  noun: "flavor",
  about: "A flavor is a predefined VM size: vCPUs, memory and root disk.",
  columns: [
    NAME,
    {
      id: "vcpus",
      title: "vCPU",
      width: "70px",
      right: true,
      order: (row) => row.vcpus,
      cell: (row) => row.vcpus,
    },
    {
      id: "memory",
      title: "Memory",
      width: "90px",
      right: true,
      order: (row) => row.memory_mib,
      cell: (row) => mib(row.memory_mib),
    },
    {
      id: "root",
      title: "Root disk",
      width: "90px",
      right: true,
      order: (row) => row.root_gib ?? 0,
      cell: (row) => (row.root_gib ? gib(row.root_gib) : ""),
    },
    DESCRIPTION,
    CREATED,
  ],
  lost: () => "VMs keep their size.",
  make: () =>
    openForm({
      title: "Add flavor",
      verb: "Add",
      fields: [
        { name: "name", label: "Name", required: true },
        { name: "vcpus", label: "vCPUs", type: "number", required: true },
        {
          name: "memory",
          label: "Memory in MiB",
          type: "number",
          pointer: "/memory_mib",
          hint: "2048 MiB = 2 GiB",
          required: true,
        },
        {
          name: "root",
          label: "Root disk in GiB",
          type: "number",
          pointer: "/root_gib",
          hint: "optional: each VM can choose its own",
        },
        { name: "description", label: "Description" },
      ],
      send: (values, key) =>
        send(
          "POST",
          "/flavors",
          {
            name: values.name,
            vcpus: Number(values.vcpus),
            memory_mib: Number(values.memory),
            root_gib: numberOf(values.root) ?? null,
            description: values.description ?? "",
          },
          { key },
        ),
    }),
};

/** @type {Kind<SshKeyView>} */
export const SSH_KEY = {
  id: "ssh-key",
  title: "SSH keys",
  noun: "SSH key",
  about: "Public keys for logging in to new VMs. Add yours, then select it when you create a VM.",
  columns: [
    NAME,
    {
      id: "fingerprint",
      title: "Fingerprint",
      width: "minmax(180px, 3fr)",
      cell: (row) => h("code", null, row.fingerprint),
    },
    CREATED,
  ],
  lost: () => "The key is not removed from existing VMs.",
  make: () =>
    openForm({
      title: "Add SSH key",
      verb: "Add",
      fields: [
        { name: "name", label: "Name", required: true },
        {
          name: "key",
          label: "Public key",
          type: "lines",
          pointer: "/public_key",
          hint: "the line in ~/.ssh/id_ed25519.pub",
          required: true,
        },
      ],
      send: ({ name, key: text }, key) =>
        send("POST", "/ssh-keys", { name, public_key: text.trim() }, { key }),
    }),
};
