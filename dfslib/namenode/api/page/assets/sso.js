// Single sign-on. The browser leaves for the provider and returns to this page with a code, which the namenode redeems.
// Only the tab that began a login has its verifier, so a code from any other is ignored.

import { button } from "./elements.js";
import { attempt } from "./login-card.js";
import { logInAt, login } from "./login-state.js";
import { ask } from "./requests.js";

const ITEM = "dfs-sso";

/** Leaves for the provider. With the secret of a `link`, the identity there is connected to that link's user. */
async function leave(link) {
  const { url, state, verifier } = await ask("POST", "login/oidc/start", { timeoutMs: 20_000, checksLogin: false });
  const query = new URLSearchParams(location.search);
  query.delete("sso");
  const place = location.pathname + (query.size ? `?${query}` : "") + (link ? "" : location.hash);
  sessionStorage.setItem(ITEM, JSON.stringify({ state, verifier, link, place }));
  location.assign(url);
}

/** Returns the button that begins a login, or false if the cluster has no provider. */
export function ssoButton(text, error, link = "") {
  if (!login.sso_url) return false;
  const page = new URL(login.sso_url);
  const begin = () => {
    if (page.origin === location.origin) return leave(link);
    return location.assign(page.href + (link ? "" : "?sso") + location.hash); // the provider returns only to that address
  };
  const control = button({ id: "sso", onclick: () => attempt(control, error, begin) }, text);
  return control;
}

/** Continues a login if the address is part of one. Never resolves if that succeeds, and throws if it fails. */
export async function continueSso() {
  const query = new URLSearchParams(location.search);
  if (query.has("sso") && login.sso_url && login.status !== "valid") {
    history.replaceState(null, "", location.pathname + location.hash);
    await leave("");
    await new Promise(() => {});
  }
  if (!query.has("state")) return;
  const begun = JSON.parse(sessionStorage.getItem(ITEM));
  const isOwn = begun?.state === query.get("state");
  history.replaceState(null, "", isOwn ? begun.place : location.pathname);
  if (!isOwn) {
    if (login.status === "valid") return;
    throw new Error("this login was not begun in this tab: log in again");
  }
  sessionStorage.removeItem(ITEM);
  if (!query.has("code")) throw new Error(`the provider refused the login: ${query.get("error_description") ?? query.get("error")}`);
  await logInAt("login/oidc", { code: query.get("code"), verifier: begun.verifier, link: begun.link });
}
