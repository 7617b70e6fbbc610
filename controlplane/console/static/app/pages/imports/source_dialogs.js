/** The dialogs that add an import source, confirm its host key, and change what it remembers. */

import { h, useEffect, useState } from "../../../vendor/ui.js";
import { ApiProblem, segment, send } from "../../core/api.js";
import { sentence } from "../../core/format.js";
import { setQuery } from "../../core/router.js";
import { Button, Copy } from "../../parts/button.js";
import { choices, openForm } from "../../parts/form.js";
import { networkChoices } from "../../parts/networks.js";
import { Dialog, openDialog } from "../../parts/overlay.js";
import { Band, Facts, ProblemBand } from "../../parts/page.js";
import { useOrder } from "./order.js";

/** @import { HostKeyView, ImportSourceView } from "../../api" */
/** @typedef {import("../../parts/form.js").FormField} FormField */

const PROBE = "/import-sources/actions/probe";
/** @type {FormField} */
const PASSWORD = { name: "password", label: "Password", type: "password", required: true };
/** @type {FormField} */
const TARGET = {
  name: "target",
  label: "Backup target for the copies",
  type: "choice",
  options: () => choices("backup-target"),
};

/** @param {string} url */
const isVsphere = (url) => url.trim().startsWith("vsphere://");
/** Name what identifies a source. @param {{url: string}} source */
export const identityOf = ({ url }) => (isVsphere(url) ? "certificate" : "host key");

export function addCloudSource() {
  openForm({
    title: "Add a cloud as source (preview)",
    verb: "Add",
    values: { cloud: choices("cloud")[0]?.value, target: choices("backup-target")[0]?.value },
    text: "The target's vault reads the disks with the cloud's credentials, and does not store them.",
    fields: [
      { name: "name", label: "Name", required: true },
      {
        name: "cloud",
        label: "Cloud",
        type: "choice",
        pointer: "/url",
        options: () => choices("cloud"),
      },
      TARGET,
    ],
    send: ({ name, cloud, target }, key) => {
      const url = `cloud://${cloud}`;
      const order = {
        name: name.trim(),
        url,
        target: target || choices("backup-target")[0]?.value,
      };
      return send("POST", "/import-sources", order, { key });
    },
    after: (source) => setQuery({ source: source.name, import: "" }),
  });
}

export function addSource() {
  openForm({
    title: "Add source",
    verb: "Fetch host key",
    text:
      "The target's vault connects to vSphere over HTTPS, and to other hosts over SSH; these " +
      "need python3 and qemu-nbd.",
    fields: [
      { name: "name", label: "Name", required: true },
      {
        name: "url",
        label: "URL",
        hint:
          "proxmox://root@HOST, libvirt://root@HOST, vsphere://USER@HOST or " +
          "files://USER@HOST/DIRECTORY",
        required: true,
      },
      { ...PASSWORD, when: (values) => isVsphere(values.url ?? "") },
      TARGET,
    ],
    send: async (values, key) => {
      const target = values.target || choices("backup-target")[0]?.value;
      const place = { url: values.url.trim(), target };
      const login = isVsphere(place.url) ? { password: values.password } : {};
      const wanted = { ...place, ...login, name: values.name.trim() };
      return { wanted, shown: await send("POST", PROBE, place, { key }) };
    },
    after: (found) => void openDialog((close) => h(NewKeyDialog, { ...found, close })),
  });
}

/**
 * @param {{wanted: {name: string, url: string, target: string}, shown: HostKeyView,
 *   close: () => void}} props
 */
function NewKeyDialog({ wanted, shown, close }) {
  const { problem, run } = useOrder(async (key) => {
    const order = { ...wanted, host_key: shown.host_key };
    const source = await send("POST", "/import-sources", order, { key });
    close();
    if (source.authorized_line) showLine(source);
    else setQuery({ source: source.name, import: "" });
  });
  return h(
    Dialog,
    {
      title: `Confirm the ${identityOf(wanted)} of ${wanted.name}`,
      onClose: close,
      actions: [
        h(Button, { onClick: close, autofocus: true }, "Cancel"),
        h(Button, { look: "primary", onClick: run }, "Trust and add"),
      ],
    },
    h(ProblemBand, { problem }),
    h("p", null, h("code", null, wanted.url), ` presented this ${identityOf(wanted)}:`),
    h(Fingerprint, { shown }),
  );
}

/** A key, and how to compare it with the machine's own. @param {{shown: HostKeyView}} props */
function Fingerprint({ shown }) {
  const kind = ["ecdsa", "rsa"].find((each) => shown.host_key.split(" ")[0]?.includes(each));
  const command = `ssh-keygen -lf /etc/ssh/ssh_host_${kind ?? "ed25519"}_key.pub`;
  const fingerprint = h("p", { key: "key", class: "secret" }, h("code", null, shown.fingerprint));
  if (!shown.authorized_line) {
    const how = "Compare it with the SHA-256 that ESXi's console or the vSphere Client shows.";
    return [fingerprint, h("p", { key: "how" }, how)];
  }
  return [
    fingerprint,
    h("p", { key: "how" }, "Compare it with the output of this command on the source host:"),
    h(
      "p",
      { key: "command", class: "secret" },
      h("code", null, command),
      h(Copy, { text: command, label: "Copy the command" }),
    ),
  ];
}

/** Show the line that lets the vault in. @param {ImportSourceView} source */
export function showLine(source) {
  const line = source.authorized_line;
  openDialog((close) => {
    const list = () => {
      close();
      setQuery({ source: source.name, import: "" });
    };
    return h(
      Dialog,
      {
        title: `Authorize the vault on ${source.name}`,
        onClose: close,
        actions: [
          h(Button, { onClick: close }, "Later"),
          h(Button, { look: "primary", onClick: list }, "Continue"),
        ],
      },
      h(
        "p",
        null,
        "Add this line to ",
        h("code", null, "~/.ssh/authorized_keys"),
        " of the user in ",
        h("code", null, source.url),
        ". Remove it after the last import has ended.",
      ),
      h(
        "p",
        { class: "secret" },
        h("code", null, line),
        h(Copy, { text: line, label: "Copy the line" }),
      ),
    );
  });
}

/** @param {ImportSourceView} source @param {() => void} [after] */
export function setPassword(source, after) {
  openForm({
    title: `Password for ${source.name}`,
    verb: "Save",
    text: "It is tried once, and stored encrypted if the source accepts it.",
    fields: [PASSWORD],
    send: ({ password }, key) =>
      send("PATCH", `/import-sources/${segment(source.id)}`, { password }, { key }),
    after,
  });
}

/** @param {ImportSourceView} source */
export function checkHostKey(source) {
  openDialog((close) => h(ChangedKeyDialog, { source, close }));
}

/** @param {{source: ImportSourceView, close: () => void}} props */
function ChangedKeyDialog({ source, close }) {
  const [shown, setShown] = useState(/** @type {HostKeyView | ApiProblem | null} */ (null));
  const probe = () =>
    send("POST", PROBE, { url: source.url, target: source.target }).then(setShown, setShown);
  useEffect(() => void probe(), []);
  const what = identityOf(source);
  const other = shown instanceof Error || shown?.host_key === source.host_key ? null : shown;
  const { problem, run } = useOrder(async (key) => {
    const order = { host_key: other?.host_key };
    await send("PATCH", `/import-sources/${segment(source.id)}`, order, { key });
    close();
  });
  return h(
    Dialog,
    {
      title: `${sentence(what)} of ${source.name}`,
      onClose: close,
      actions: [
        h(Button, { onClick: close, autofocus: true }, other ? "Cancel" : "Close"),
        other && h(Button, { look: "danger", onClick: run }, "Trust new key"),
      ],
    },
    h(ProblemBand, { problem }),
    !shown && h(Band, { look: "info" }, `Fetching the current ${what}…`),
    shown instanceof ApiProblem
      ? h(ProblemBand, { problem: shown, retry: probe })
      : shown && !other && h(Band, { look: "good" }, `The ${what} matches the trusted key.`),
    other && [
      h(
        Band,
        { look: "warn" },
        `The ${what} has changed. Either the host was reinstalled, or a different host is ` +
          "responding.",
      ),
      h(Fingerprint, { shown: other }),
    ],
    h(Facts, { facts: [["Trusted key", h("code", null, source.fingerprint)]] }),
  );
}

/**
 * Change the networks and the pool that the VMs of a source get.
 * @param {ImportSourceView} source
 * @param {string[]} [unmapped] networks there that have none here yet
 * @param {() => void} [after]
 */
export function changeDefaults(source, unmapped = [], after) {
  const networks = [...new Set([...Object.keys(source.networks), ...unmapped])].sort();
  /** @type {FormField[]} */
  const fields = networks.map((there) => ({
    name: `network ${there}`,
    label: `Network for ${there}`,
    type: "choice",
    options: () => networkChoices("not mapped"),
  }));
  const known = Object.entries(source.networks).map(([there, here]) => [`network ${there}`, here]);
  openForm({
    title: `Networks and pool for ${source.name}`,
    verb: "Save",
    text: "Defaults for new imports. Existing imports are not changed.",
    values: { ...Object.fromEntries(known), pool: source.pool },
    fields: [...fields, { name: "pool", label: "Storage pool", required: true }],
    send: (values, key) => {
      const pairs = networks.map((there) => [there, values[`network ${there}`] || null]);
      const order = { networks: Object.fromEntries(pairs), pool: values.pool.trim() };
      return send("PATCH", `/import-sources/${segment(source.id)}`, order, { key });
    },
    after,
  });
}
