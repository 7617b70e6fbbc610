// A provider of OpenID Connect, with a form for a name instead of a password.
// Arguments: its port, the cell's public URL, and a folder with tls.pem and people.json.
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "oidc-provider";

const [port, cell, folder] = process.argv.slice(2);
const groupsOf = (name) => JSON.parse(readFileSync(`${folder}/people.json`))[name];
const page = (ctx, form, button) => {
  ctx.type = "html";
  ctx.body = `<!doctype html><title>Provider</title>${form}${button}`;
};
const submit = (id, text, more = "") => `<button form="${id}" ${more}>${text}</button>`;

const provider = new Provider(`https://127.0.0.2:${port}`, {
  clients: [
    {
      client_id: "novacron",
      client_secret: readFileSync(`${folder}/secret`, "utf8").trim(),
      grant_types: ["authorization_code", "urn:ietf:params:oauth:grant-type:device_code"],
      redirect_uris: [`${cell}/login`],
      post_logout_redirect_uris: [`${cell}/login`],
    },
  ],
  pkce: { required: () => true },
  // As the standard has it, these claims are only at the userinfo.
  claims: { openid: ["sub"], profile: ["preferred_username", "groups"] },
  findAccount: (_, id) => ({
    accountId: id,
    claims: () => ({ sub: id, preferred_username: id.slice(3), groups: groupsOf(id.slice(3)) }),
  }),
  features: {
    devInteractions: { enabled: false },
    deviceFlow: {
      enabled: true,
      userCodeConfirmSource: (ctx, form) =>
        page(ctx, form, submit("op.deviceConfirmForm", "Confirm")),
      successSource: (ctx) => page(ctx, "", "Confirmed"),
    },
    rpInitiatedLogout: {
      logoutSource: (ctx, form) =>
        page(ctx, form, submit("op.logoutForm", "Sign out", 'name="logout" value="yes"')),
    },
  },
  interactions: { url: (_, interaction) => `/who/${interaction.uid}` },
});

provider.use(async (ctx, next) => {
  if (!ctx.path.startsWith("/who/")) return next();
  const { params, session } = await provider.interactionDetails(ctx.req, ctx.res);
  const accountId = session?.accountId ?? (ctx.query.name && `id-${ctx.query.name}`);
  if (!accountId) {
    const form = '<form id="who"><label>Company name <input name="name"></label></form>';
    return page(ctx, form, submit("who", "Sign on"));
  }
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  ctx.respond = false;
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(ctx.req, ctx.res, result);
});

const pem = readFileSync(`${folder}/tls.pem`);
createServer({ key: pem, cert: pem }, provider.callback()).listen(Number(port), "127.0.0.2", () =>
  console.log("listening"),
);
