// Runs the package oidc-provider on loopback, with a login form that takes only an account's id.
// Arguments: the directory with node_modules, the port, the redirect URL, the client secret, the JSON file of accounts.

import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { generateKeyPairSync } from "node:crypto";
import { pathToFileURL } from "node:url";

const [modules, port, redirectUrl, secret, accountsFile] = process.argv.slice(2);
const { default: Provider } = await import(pathToFileURL(`${modules}/node_modules/oidc-provider/lib/index.js`));
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });

const provider = new Provider(`http://localhost:${port}`, {
  clients: [{ client_id: "dfs", client_secret: secret, redirect_uris: [redirectUrl] }],
  claims: { openid: ["sub"], profile: ["preferred_username"], email: ["email"], groups: ["groups"] },
  cookies: { keys: [secret] },
  jwks: { keys: [key] },
  pkce: { required: () => true },
  features: { devInteractions: { enabled: false } },
  findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, ...JSON.parse(readFileSync(accountsFile))[id] }) }),
  renderError: (context, out) => { context.body = out; },
});

async function interact(request, response) {
  const { params } = await provider.interactionDetails(request, response);
  const accountId = new URL(request.url, "http://localhost").searchParams.get("account");
  if (accountId === null) {
    response.setHeader("Content-Type", "text/html");
    return response.end("<form>Provider <input id=account name=account autofocus></form>");
  }
  if (accountId === "cancel") return provider.interactionFinished(request, response, { error: "access_denied", error_description: "you cancelled" });
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
}

const serve = provider.callback();
createServer((request, response) => (request.url.startsWith("/interaction/") ? interact : serve)(request, response)).listen(Number(port), "127.0.0.1");
