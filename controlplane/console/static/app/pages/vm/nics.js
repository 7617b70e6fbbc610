/** The NICs of a VM: their addresses, groups, links and limits; adds and removes them. */

import { h, useState } from "../../../vendor/ui.js";
import { newKey, segment, send } from "../../core/api.js";
import { slowNow } from "../../core/clock.js";
import { quoted, sentence } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { vmPath } from "../../core/router.js";
import { forbidden } from "../../core/session.js";
import { table } from "../../core/store.js";
import { Badge } from "../../parts/badge.js";
import { Button } from "../../parts/button.js";
import { libraryPath } from "../../parts/events.js";
import { CheckField, ChipsField, errorAt } from "../../parts/fields.js";
import { ClosedBand, isClosed, links, rulesText, useCutOff } from "../../parts/firewall.js";
import { choices, openForm } from "../../parts/form.js";
import { findNetwork, networkChoices } from "../../parts/networks.js";
import { attempt } from "../../parts/notices.js";
import { ask, openDialog } from "../../parts/overlay.js";
import { Ago, Band, Card, Empty, Loading, ProblemBand } from "../../parts/page.js";
import { Table } from "../../parts/table.js";
import { FormDialog } from "./form_dialog.js";
import { Copied } from "./summary.js";

/** @import { GuestFacts, NicView, VmView } from "../../api" */
/** The MAC of a new NIC, and the NICs before it. @typedef {{mac: string, before: NicView[]}} Added */

/** A node connects a guest within seconds; after this time, it is a finding, too. */
const CONNECT_LIMIT_MS = 30_000;
/** Reasons that each start can have, and each change of the leader. */
const PASSING = ["waiting", "starting"];

/** @param {{vm: VmView, facts: GuestFacts | undefined}} props */
export function Nics({ vm, facts }) {
  const inputs = [
    vm.revision,
    table("security-group").version.value,
    table("floating-ip").version.value,
  ];
  const { data, problem, reload } = useRead(`/vms/${vm.id}/nics`, inputs);
  const [added, setAdded] = useState(/** @type {Added | null} */ (null));
  const not = notPluggable(vm);
  const add = () => addNic(vm, (mac) => setAdded({ mac, before: data?.items ?? [] }));
  const nic = data?.items.find((each) => each.mac === added?.mac);
  return h(
    Card,
    {
      title: "Network interfaces",
      actions: h(
        "div",
        { class: "page-actions" },
        h("a", { class: "button", href: `/networks?vm=${vm.id}` }, "Ways in"),
        h(Button, { look: "primary", icon: "plus", not, onClick: add }, "Add NIC"),
      ),
    },
    h(ProblemBand, { problem, retry: reload }),
    h(Connecting, { vm }),
    nic && added && h(GuestNotes, { nic, before: added.before }),
    data?.items.filter(isClosed).map((closed) => h(ClosedBand, { nic: closed })),
    data ? h(List, { vm, nics: data.items, facts, not }) : !problem && h(Loading, { rows: 2 }),
  );
}

/** @param {VmView} vm */
function notChangeable(vm) {
  if (vm.adoption) return "adopted VM: release it and change its NICs with virsh on its node";
  return (
    forbidden("vms:write") ||
    (vm.status.migration ? "wait for the migration to finish" : "") ||
    (vm.live_change ? "wait for the current change to finish" : "")
  );
}

/** Return why no NIC can be added or removed; a running guest has to cooperate. @param {VmView} vm */
function notPluggable(vm) {
  const { phase } = vm.status;
  const not = notChangeable(vm);
  if (not || phase === "Stopped") return not;
  if (vm.spec.container) return "stop the container VM first";
  return phase === "Running" ? "" : "the VM must be running or stopped";
}

/** @param {{vm: VmView, nics: NicView[], facts: GuestFacts | undefined, not: string}} props */
function List({ vm, nics, facts, not }) {
  if (!nics.length) return h(Empty, {}, "This VM has no network interfaces.");
  const inside = new Map((facts?.interfaces ?? []).map((each) => [each.mac.toLowerCase(), each]));
  const titles = ["Network", "Link", "Address", "MAC, guest interface", "Firewall", ""];
  return h(
    Table,
    { wraps: true, titles, label: "Network interfaces" },
    nics.map((nic) => {
      const id = findNetwork(nic.network, vm.tenant, nic.overlay)?.id ?? "";
      return h(
        "tr",
        { key: nic.mac },
        h(
          "th",
          { scope: "row" },
          h("a", { href: libraryPath("network", id, nic.network) }, nic.network),
          nic.overlay && h("span", { class: "quiet" }, " (overlay)"),
        ),
        h("td", null, h(LinkState, { nic })),
        h(
          "td",
          null,
          nic.address
            ? h(Copied, { text: nic.address.replace(/\/\d+$/, ""), name: "the address" })
            : h("span", { class: "quiet" }, "assigned by DHCP"),
          nic.virtual_ips.map((ip) => h("div", null, `virtual IP ${ip}`)),
          nic.leaving_ips.map((ip) => h("div", { class: "quiet" }, `giving up ${ip}`)),
          nic.floating_ip &&
            h("div", null, "floating IP ", links("floating-ip", [nic.floating_ip])),
        ),
        h(
          "td",
          null,
          h(Copied, { text: nic.mac, name: "the MAC address" }),
          h("div", null, inside.get(nic.mac)?.name),
        ),
        h(
          "td",
          null,
          links("security-group", nic.groups),
          h("div", { class: "quiet" }, `inbound: ${rulesText(nic.allowed)}`),
        ),
        h(
          "td",
          { class: "row-actions" },
          !nic.leaving && h(LinkButtons, { vm, nic }),
          h(
            Button,
            {
              not: vm.adoption ? not : forbidden("vms:write"),
              label: `Groups of the NIC in ${nic.network}`,
              onClick: () => void openDialog((close) => h(GroupsDialog, { vm, nic, close })),
            },
            "Groups",
          ),
          h(
            Button,
            { not, label: `Remove the NIC in ${nic.network}`, onClick: () => removeNic(vm, nic) },
            "Remove",
          ),
        ),
      );
    }),
  );
}

/** @param {{nic: NicView}} props */
function LinkState({ nic }) {
  const limit = nic.mbit_per_s > 0 && `at most ${nic.mbit_per_s} Mbit/s`;
  const badge = h(Badge, { look: "warn", icon: "unplugged" }, nic.leaving ? "Leaving" : "Down");
  return [
    nic.link === "down" ? badge : "Up",
    h("div", { class: "quiet" }, nic.leaving ? "goes at the next stop, at the latest" : limit),
  ];
}

/** @param {{vm: VmView, nic: NicView}} props */
function LinkButtons({ vm, nic }) {
  const not = notChangeable(vm);
  const path = `/vms/${vm.id}/nics/${segment(nic.mac)}`;
  const name = `the NIC in ${nic.network}`;
  const connect = () => attempt(`Connect ${name}`, () => send("PATCH", path, { link: "up" }));
  const disconnect = () =>
    ask({
      title: `Disconnect ${vm.name} from ${nic.network}?`,
      text: "The link goes down at once, and stays down after restarts and migrations.",
      verb: "Disconnect",
      run: () => send("PATCH", path, { link: "down" }),
    });
  const limit = () =>
    openForm({
      title: `Rate limit of ${vm.name} in ${nic.network}`,
      verb: "Save",
      values: { mbit_per_s: nic.mbit_per_s },
      fields: [
        {
          name: "mbit_per_s",
          label: "Mbit per second",
          type: "number",
          hint: "In each direction; 0 for no limit. The change applies at once.",
        },
      ],
      command: ({ mbit_per_s: rate }) =>
        `novacron vm nic set ${quoted(vm.name)} ${nic.mac} --mbit-per-s ${Number(rate)}`,
      send: ({ mbit_per_s: rate }, key) =>
        send("PATCH", path, { mbit_per_s: Number(rate) }, { key }),
    });
  const share = () =>
    openForm({
      title: `Virtual IPs of ${vm.name} in ${nic.network}`,
      verb: "Save",
      values: { virtual_ips: nic.virtual_ips.join(" ") },
      fields: [
        {
          name: "virtual_ips",
          label: "Virtual IPs",
          hint: "Further addresses that it may use, as for keepalived. Separate them with spaces.",
        },
      ],
      command: ({ virtual_ips: ips }) => {
        const options = addressesIn(ips).map((ip) => `--virtual-ip ${quoted(ip)}`);
        return `novacron vm nic set ${quoted(vm.name)} ${nic.mac} ${options.join(" ") || "--no-virtual-ip"}`;
      },
      send: ({ virtual_ips }, key) =>
        send("PATCH", path, { virtual_ips: addressesIn(virtual_ips) }, { key }),
    });
  const isBridged = !nic.dhcp;
  const [verb, onClick] = nic.link === "down" ? ["Connect", connect] : ["Disconnect", disconnect];
  return [
    h(Button, { not, label: `${verb} ${name}`, onClick }, verb),
    h(Button, { not, label: `Limit ${name}`, onClick: limit }, "Limit"),
    isBridged && h(Button, { not, label: `Virtual IPs of ${name}`, onClick: share }, "Virtual IPs"),
  ];
}

/** @param {string} text */
function addressesIn(text) {
  return text.split(/[\s,]+/).filter(Boolean);
}

/** @param {{vm: VmView, nic: NicView, close: () => void}} props */
function GroupsDialog({ vm, nic, close }) {
  const [groups, setGroups] = useState(nic.groups);
  const [isUnfiltered, setUnfiltered] = useState(nic.overlay && !nic.groups.length);
  const patch = { groups, unfiltered: isUnfiltered && !groups.length };
  const { save, verb, plan } = useCutOff(`/vms/${vm.id}/nics/${segment(nic.mac)}`, patch);
  return h(FormDialog, {
    title: `Security groups of ${vm.name} in ${nic.network}`,
    verb,
    fields: ["/groups"],
    close,
    run: save,
    draw: (problem) => [
      h(ChipsField, {
        label: "Security groups",
        value: groups,
        options: choices("security-group"),
        hint: `The change applies at once. ${nic.overlay ? "" : "Without a group, the NIC is unfiltered."}`,
        error: errorAt(problem, "/groups"),
        onChange: setGroups,
      }),
      nic.overlay &&
        !groups.length &&
        h(CheckField, {
          label: "Allow all traffic",
          hint: "Otherwise a NIC with anti-spoofing gets the group default.",
          checked: isUnfiltered,
          onChange: setUnfiltered,
        }),
      plan,
    ],
  });
}

/** @param {VmView} vm @param {(mac: string) => void} after */
function addNic(vm, after) {
  openForm({
    title: `Add a NIC to ${vm.name}`,
    verb: "Add",
    fields: [
      {
        name: "network",
        label: "Network",
        type: "choice",
        required: true,
        options: () => networkChoices("choose one"),
      },
      {
        name: "address",
        label: "Address",
        hint: "Leave empty to assign one automatically, if the network manages addresses.",
      },
      { name: "mac", label: "MAC address", hint: "Leave empty to generate one." },
      {
        name: "groups",
        label: "Security groups",
        type: "chips",
        options: () => choices("security-group"),
      },
    ],
    command: ({ network, address, mac, groups = [] }) => {
      const wanted = `${network || "NETWORK"}${address ? `=${address}` : ""}`;
      const words = [vm.name, wanted, ...(mac ? ["--mac", mac] : [])];
      for (const group of groups) words.push("--group", group);
      return `novacron vm nic add ${words.map(quoted).join(" ")}`;
    },
    send: ({ network, address, mac, groups }, key) => {
      const nic = { network, address: address || null, mac: mac || null, groups };
      return send("POST", `/vms/${vm.id}/nics`, nic, { key });
    },
    after: ({ status }) => after(status.nics.at(-1)?.mac ?? ""),
  });
}

/** @param {VmView} vm @param {NicView} nic */
function removeNic(vm, { network, mac, address }) {
  const key = newKey();
  const freed = address ? "Its IP address is released. " : "";
  const live =
    vm.status.phase === "Running"
      ? "Its link goes down at once, and it is removed when the guest releases it or stops. "
      : "";
  ask({
    title: `Remove the NIC in ${network} from ${vm.name}?`,
    text: `${live}${freed}The other NICs keep their names.`,
    verb: "Remove",
    run: () => send("DELETE", `/vms/${vm.id}/nics/${segment(mac)}`, undefined, { key }),
  });
}

/**
 * What the guest's administrator has to do about a new NIC.
 * @param {{nic: NicView, before: NicView[]}} props
 */
function GuestNotes({ nic, before }) {
  const via = nic.gateway ? ` and the gateway ${nic.gateway}` : "";
  const setting = nic.dhcp
    ? "enable DHCP on the new NIC"
    : `configure the address ${nic.address}${via}`;
  const routed = nic.overlay ? undefined : before.find((each) => each.overlay && each.gateway);
  return h(
    Band,
    { look: "info" },
    h("strong", null, `NIC added in ${nic.network}.`),
    h(
      "div",
      null,
      `cloud-init configures NICs only at first boot. If the guest has booted before, ${setting}.`,
    ),
    routed &&
      h(
        "div",
        null,
        "The default route now uses this NIC. If the guest has a static default route via " +
          `${routed.gateway} in ${routed.network}, remove it.`,
      ),
  );
}

/** Names the NICs whose link is down, above all tabs. @param {{vm: VmView}} props */
export function LinksDown({ vm }) {
  const down = vm.spec.nics.flatMap(({ link }, index) => {
    const { network, leaving } = vm.status.nics[index] ?? vm.spec.nics[index];
    if (leaving)
      return `The NIC in ${network} goes when the guest releases it, or at the next stop.`;
    return link === "down" ? `The NIC in ${network} is disconnected.` : [];
  });
  if (!down.length) return null;
  const actions = h("a", { class: "button plain", href: vmPath(vm, "network") }, "See NICs");
  return h(Band, { look: "warn", actions }, h("strong", null, "Link down. "), down.join(" "));
}

/** Return why a VM's NICs are not connected, and whether that is no fault yet. @param {VmView} vm */
function unconnected({ status }) {
  const noted = status.conditions.find((each) => each.type === "Connected" && !each.status);
  if (!noted) return undefined;
  const isNew = slowNow.value - Date.parse(noted.since) < CONNECT_LIMIT_MS;
  const isUsual = PASSING.includes(noted.reason) && (isNew || status.phase === "Starting");
  return { ...noted, isUsual };
}

/** The moment after each start. @param {{vm: VmView}} props */
function Connecting({ vm }) {
  if (!unconnected(vm)?.isUsual) return null;
  return h(Band, { look: "info" }, "Connecting to overlay networks.");
}

/** Warns of NICs that stay unconnected, above all tabs. @param {{vm: VmView}} props */
export function Unconnected({ vm }) {
  const noted = unconnected(vm);
  if (!noted || noted.isUsual) return null;
  return h(
    Band,
    { look: "warn" },
    h("strong", null, "Not connected to its overlay networks"),
    h(
      "div",
      null,
      `${sentence(noted.message)}. The VM reconnects automatically once this is fixed.`,
    ),
    h("small", null, noted.reason, " · ", h(Ago, { at: noted.since })),
  );
}
