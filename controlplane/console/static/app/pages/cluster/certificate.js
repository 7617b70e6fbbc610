/** The certificate of the public URL: uploaded, or ordered by ACME. */

import { h, useEffect } from "../../../vendor/ui.js";
import { send } from "../../core/api.js";
import { fullTime } from "../../core/format.js";
import { useRead } from "../../core/read.js";
import { Button } from "../../parts/button.js";
import { openForm } from "../../parts/form.js";
import { ask } from "../../parts/overlay.js";
import { Card, Facts, ProblemBand } from "../../parts/page.js";

/** @import { CertificateView } from "../../api" */

const PATH = "/cluster/certificate";
const POLL_MS = 2000;

/** @param {{url: string, not: string}} props */
export function Certificate({ url, not }) {
  const { data: view, problem, reload } = useRead(PATH, [url]);
  const isOrdering = view?.acme?.due_at === null;
  useEffect(() => {
    const timer = isOrdering ? setInterval(reload, POLL_MS) : undefined;
    return () => clearInterval(timer);
  }, [isOrdering, reload]);
  // A replica of 0.6 has no such route.
  if (!view) return problem && problem.status !== 404 && h(ProblemBand, { problem, retry: reload });
  const { issued, acme } = view;
  const cannotSet = not || (view.host ? "" : "Set a public URL with a DNS name first");
  const source = issued ? "uploaded" : "the cluster's own CA, which browsers do not trust";
  return h(
    Card,
    {
      title: "TLS certificate",
      actions: h(
        "div",
        { class: "buttons" },
        h(Button, { not: cannotSet, onClick: () => upload(view, reload) }, "Upload"),
        h(Button, { not: cannotSet, onClick: () => order(view, reload) }, "ACME"),
        acme && h(Button, { not, onClick: () => renew(reload) }, "Renew"),
        (issued || acme) && h(Button, { not, onClick: () => remove(reload) }, "Remove"),
      ),
    },
    h(Facts, {
      facts: [
        ["Source", acme ? `ACME, ${acme.directory}` : source],
        ["Names", issued?.names.join(", ")],
        ["Issuer", issued?.issuer],
        ["Expires", issued && fullTime(issued.not_after)],
        ["Next order", acme && (acme.due_at ? fullTime(acme.due_at) : "in progress")],
        ["Last error", acme?.error && h("span", { class: "warn" }, acme.error)],
      ],
    }),
  );
}

/** @param {CertificateView} view */
function warning({ host }) {
  return (
    `Clients that trust only the cluster's CA under the name ${host}, such as curl, Prometheus ` +
    "or a proxy, must then use a replica's address or the system's CAs. Nodes are not affected."
  );
}

/** @param {CertificateView} view @param {() => unknown} reload */
function upload(view, reload) {
  openForm({
    title: "Upload a certificate",
    verb: "Upload",
    text: warning(view),
    fields: [
      { name: "certificate", label: "Certificate chain (PEM)", type: "lines", required: true },
      { name: "key", label: "Private key (PEM)", type: "lines", required: true },
    ],
    send: (values, key) =>
      send("PUT", PATH, { certificate: values.certificate, key: values.key }, { key }),
    after: () => reload(),
  });
}

/** @param {CertificateView} view @param {() => unknown} reload */
function order(view, reload) {
  /** @type {import("../../parts/form.js").FormField[]} */
  const fields = [
    { name: "directory", label: "ACME directory", hint: "Leave empty for Let's Encrypt." },
    { name: "ca", label: "CA of a private directory (PEM)", type: "lines" },
    { name: "email", label: "Contact email" },
    {
      name: "http_port",
      label: "Challenge port",
      type: "number",
      hint: `Port 80 of ${view.host} must lead to this port of the replicas.`,
    },
  ];
  openForm({
    title: "Order a certificate by ACME",
    verb: "Order",
    text: warning(view),
    values: { directory: "", ca: "", email: "", http_port: 80, agree_tos: false, ...view.acme },
    fields: [
      ...fields.map((field) => ({ ...field, pointer: `/acme/${field.name}` })),
      // A checkbox shows no error, so the form does.
      { name: "agree_tos", label: "I agree to the CA's terms of service", type: "check" },
    ],
    send: ({ directory, ca, email, http_port, agree_tos }, key) => {
      const acme = { directory: directory.trim() || undefined, ca, email, agree_tos };
      return send("PUT", PATH, { acme: { ...acme, http_port: Number(http_port) } }, { key });
    },
    after: () => reload(),
  });
}

/** @param {() => unknown} reload */
function renew(reload) {
  ask({
    title: "Renew the certificate now?",
    text: "Each attempt counts against the CA's rate limits.",
    verb: "Renew",
    run: () => send("POST", "/cluster/certificate/actions/renew").then(reload),
  });
}

/** @param {() => unknown} reload */
function remove(reload) {
  ask({
    title: "Remove the certificate?",
    text: "Browsers and logins will no longer trust the public URL.",
    verb: "Remove",
    run: () => send("DELETE", PATH).then(reload),
  });
}
