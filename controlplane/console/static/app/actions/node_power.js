/** The dialog that sets the power devices of a node, and what else is done with them. */

import { h, useRef, useState } from "../../vendor/ui.js";
import { ApiProblem, newKey, send } from "../core/api.js";
import { Button } from "../parts/button.js";
import { CheckField, errorAt, Field, otherFaults, TextField, withValue } from "../parts/fields.js";
import { ask, Dialog, openDialog } from "../parts/overlay.js";
import { ProblemBand } from "../parts/page.js";
import { AGENTS, agentOf } from "./power_agents.js";

/** @import { NodeRow, PowerDeviceView, PowerView } from "../api" */
/**
 * @typedef {object} Device
 * @property {string} agent
 * @property {string} address
 * @property {string} port
 * @property {string} plug
 * @property {string} user
 * @property {string} password
 * @property {boolean} hasPassword one is stored, which an empty field keeps
 * @property {number} group
 * @property {Record<string, string>} options
 */

const DEVICES_MAX = 8;

/** @param {NodeRow} node @param {PowerView | null} power */
export function setPower(node, power) {
  openDialog((close) => h(PowerDialog, { node, power, close }));
}

/** @param {NodeRow} node */
export function removePower(node) {
  const key = newKey();
  ask({
    title: `Remove the power devices of ${node.name}?`,
    text: `If ${node.name} fails, HA will wait until an administrator confirms that it is off.`,
    verb: "Remove",
    run: () => send("DELETE", `/nodes/${node.id}/power`, undefined, { key }),
  });
}

/** @param {NodeRow} node */
export function testPower(node) {
  const key = newKey();
  ask({
    title: `Test fencing of ${node.name}?`,
    text:
      `${node.name} has no VMs. The test powers it off, checks that only this node becomes ` +
      "unreachable, then powers it on again.",
    typed: node.name,
    verb: "Power off and test",
    run: () => send("POST", `/nodes/${node.id}/actions/test-power`, undefined, { key }),
  });
}

/** @returns {Device} */
function newDevice(agent = "fence_ipmilan", group = 1) {
  return {
    agent,
    address: "",
    port: "",
    plug: "",
    user: "",
    password: "",
    hasPassword: false,
    group,
    options: { ...agentOf(agent).begins },
  };
}

/** @param {PowerDeviceView} stored @returns {Device} */
function deviceOf(stored) {
  const { has_password: hasPassword, ...fields } = stored;
  return { ...fields, port: `${stored.port ?? ""}`, password: "", hasPassword };
}

/** @param {Device} device */
function orderOf({ hasPassword, port, password, ...device }) {
  const isKept = hasPassword && !password;
  return { ...device, port: port ? Number(port) : null, password: isKept ? null : password };
}

/** @param {{node: NodeRow, power: PowerView | null, close: () => void}} props */
function PowerDialog({ node, power, close }) {
  const key = useRef(newKey()).current;
  const [devices, setDevices] = useState(
    /** @type {Device[]} */ (power?.devices.length ? power.devices.map(deviceOf) : [newDevice()]),
  );
  const [onAgain, setOnAgain] = useState(power?.on_again ?? true);
  const [problem, setProblem] = useState(/** @type {ApiProblem | null} */ (null));
  /** @param {number} place @param {Partial<Device>} changes */
  const change = (place, changes) =>
    setDevices(devices.map((each, index) => (index === place ? { ...each, ...changes } : each)));
  const run = async () => {
    setProblem(null);
    try {
      const order = { devices: devices.map(orderOf), on_again: onAgain };
      await send("PUT", `/nodes/${node.id}/power`, order, { key });
      close();
    } catch (error) {
      if (!(error instanceof ApiProblem)) throw error;
      setProblem(error);
    }
  };
  const fields = devices.flatMap((_, place) => pointersOf(place));
  return h(
    Dialog,
    {
      title: `Power devices of ${node.name}`,
      onClose: close,
      wide: true,
      actions: [
        h(Button, { onClick: close }, "Cancel"),
        h(Button, { look: "primary", type: "submit", form: "power", onClick: run }, "Save"),
      ],
    },
    h(
      "form",
      {
        id: "power",
        autocomplete: "off",
        onSubmit: (/** @type {Event} */ event) => event.preventDefault(),
      },
      devices.map((device, place) =>
        h(DeviceFields, {
          key: place,
          device,
          place,
          problem,
          isAlone: devices.length === 1,
          onChange: (changes) => change(place, changes),
          onRemove: () => setDevices(devices.filter((_, index) => index !== place)),
        }),
      ),
      h(
        Button,
        {
          icon: "plus",
          not: devices.length < DEVICES_MAX ? "" : `a node has at most ${DEVICES_MAX}`,
          onClick: () =>
            setDevices([...devices, newDevice(devices.at(-1)?.agent, devices.at(-1)?.group)]),
        },
        "Add device",
      ),
      h(
        "p",
        { class: "quiet" },
        "For redundant power supplies, put both devices on the same fencing level. The next " +
          "level is used if a device does not respond.",
      ),
      h(CheckField, {
        label: "Power the node on again after fencing",
        checked: onAgain,
        onChange: setOnAgain,
      }),
    ),
    h(ProblemBand, { problem: otherFaults(problem, fields) }),
  );
}

/** @param {number} place */
function pointersOf(place) {
  return ["agent", "address", "port", "plug", "user", "password", "group", "options"].map(
    (name) => `/devices/${place}/${name}`,
  );
}

/**
 * @param {{device: Device, place: number, problem: ApiProblem | null, isAlone: boolean,
 *   onChange: (changes: Partial<Device>) => void, onRemove: () => void}} props
 */
function DeviceFields({ device, place, problem, isAlone, onChange, onRemove }) {
  const agent = agentOf(device.agent);
  /** @param {string} name */
  const fault = (name) => errorAt(problem, `/devices/${place}/${name}`);
  const isVersion3 = device.options.snmp_version === "3";
  const passwordLabel = agent.community && !isVersion3 ? "Community" : "Password";
  return h(
    "fieldset",
    { class: "device" },
    h("legend", null, isAlone ? "Device" : `Device ${place + 1}`),
    !isAlone &&
      h(Button, {
        look: "quiet",
        icon: "cross",
        label: `Remove device ${place + 1}`,
        onClick: onRemove,
      }),
    h(
      "div",
      { class: "form-row" },
      h(AgentField, {
        value: device.agent,
        error: fault("agent"),
        onChange: (name) => onChange({ agent: name, options: { ...agentOf(name).begins } }),
      }),
      h(TextField, {
        label: "Address",
        value: device.address,
        onChange: (address) => onChange({ address }),
        error: fault("address"),
        placeholder: "10.0.0.11",
      }),
      h(TextField, {
        label: "Port",
        value: device.port,
        type: "number",
        min: 1,
        max: 65535,
        onChange: (port) => onChange({ port }),
        error: fault("port"),
        placeholder: `${agent.port || ""}`,
      }),
      agent.plug &&
        h(TextField, {
          label: agent.plug,
          value: device.plug,
          onChange: (plug) => onChange({ plug }),
          error: fault("plug"),
          hint: agent.plugHint,
        }),
    ),
    h(
      "div",
      { class: "form-row" },
      (!agent.community || isVersion3 || device.user) &&
        h(TextField, {
          label: "User",
          value: device.user,
          onChange: (user) => onChange({ user }),
          error: fault("user"),
        }),
      h(TextField, {
        label: passwordLabel,
        type: "password",
        autocomplete: "new-password",
        value: device.password,
        onChange: (password) => onChange({ password }),
        error: fault("password"),
        hint: device.hasPassword ? "Leave empty to keep the stored value." : undefined,
      }),
      !isAlone && h(GroupField, { value: device.group, onChange: (group) => onChange({ group }) }),
    ),
    h(Options, { agent, device, fault, onChange }),
  );
}

/** @param {{value: string, error: string, onChange: (value: string) => void}} props */
function AgentField({ value, error, onChange }) {
  const groups = [...new Set(AGENTS.map((each) => each.group))];
  return h(
    Field,
    { label: "Type", error },
    h(
      "select",
      { value, onChange: withValue(onChange) },
      groups.map((group) =>
        h(
          "optgroup",
          { label: group },
          AGENTS.filter((each) => each.group === group).map((each) =>
            h("option", { value: each.name, selected: each.name === value }, each.device),
          ),
        ),
      ),
    ),
  );
}

/** @param {{value: number, onChange: (value: number) => void}} props */
function GroupField({ value, onChange }) {
  const names = ["1", "2 (if level 1 fails)", "3 (if level 2 fails)"];
  return h(
    Field,
    { label: "Fencing level" },
    h(
      "select",
      {
        value,
        onChange: withValue((group) => onChange(Number(group))),
      },
      names.map((name, index) =>
        h("option", { value: index + 1, selected: index + 1 === value }, name),
      ),
    ),
  );
}

/**
 * The options that are set, and a choice of those that the agent takes besides.
 * @param {{agent: import("./power_agents.js").Agent, device: Device, fault: (name: string) => string,
 *   onChange: (changes: Partial<Device>) => void}} props
 */
function Options({ agent, device, fault, onChange }) {
  const { options } = device;
  const left = Object.entries(agent.options).filter(([name]) => !(name in options));
  /** @param {string} name @param {string | null} value */
  const set = (name, value) => {
    const { [name]: _, ...others } = options;
    onChange({ options: value === null ? others : { ...options, [name]: value } });
  };
  // The API names an option that is missing, which has no field yet.
  const missing = left.map(([name]) => fault(`options/${name}`)).filter(Boolean);
  return h(
    "div",
    { class: "form-row options" },
    Object.entries(options).map(([name, value]) =>
      h(
        "div",
        { key: name, class: "option" },
        h(TextField, {
          label: name,
          value,
          rows: name === "ca" ? 4 : undefined,
          onChange: (text) => set(name, text),
          hint: agent.options[name],
          error: fault(`options/${name}`),
        }),
        h(Button, {
          look: "quiet",
          icon: "cross",
          label: `Remove option ${name}`,
          onClick: () => set(name, null),
        }),
      ),
    ),
    missing.length > 0 && h("p", { class: "field-error", role: "alert" }, missing.join("; ")),
    left.length > 0 &&
      h(
        "select",
        {
          "aria-label": "Add an option",
          value: "",
          onChange: withValue((name) => set(name, "")),
        },
        h("option", { value: "" }, "More options…"),
        left.map(([name, hint]) => h("option", { value: name }, `${name}: ${hint}`)),
      ),
  );
}
