// The account area of the header: the current login, and the buttons to change the password and log out.

import { question } from "./dialogs.js";
import { $, element } from "./elements.js";
import { logOut, login } from "./login-state.js";
import { when } from "./names.js";
import { changePassword } from "./passwords.js";
import { isUploading } from "./uploads.js";
import { badge } from "./widgets.js";

export const RIGHTS = { ro: "Read-only", rw: "Read and write", admin: "Admin" };

async function logOutOrExplain() {
  if (isUploading()) {
    await question({ title: "Log out during an upload?", verb: "Log out", isDangerous: true, act: logOut },
      element("p", {}, "Files that have not finished uploading will not be stored."));
    return;
  }
  try {
    await logOut();
  } catch (failure) {
    await question({ title: "You are still logged in", verb: "Try again", act: logOut },
      element("p", {}, `Logging out failed: ${failure.message}. Try again, or delete this site’s cookies in your browser.`));
  }
}

export function showAccount() {
  if (login.status !== "valid") return;
  const { token } = login;
  const name = token ? token.user || token.name || `Token ${token.id}` : "Cluster key";
  const scope = token && token.path !== "/" ? ` in ${token.path}` : "";
  const expiry = token?.expires_s ? `, expires ${when(token.expires_s)}` : "";
  const rights = RIGHTS[token?.rights ?? "admin"];
  $("account").replaceChildren(
    element("span", { id: "user", title: `${name}: ${rights}${scope}${expiry}` }, name + scope), badge(token?.login && token.rights === "rw" ? "Member" : rights),
    ...(login.has_password ? [element("button", { id: "change-password", className: "quiet", onclick: changePassword }, "Password")] : []),
    element("button", { id: "log-out", className: "quiet", onclick: logOutOrExplain }, "Log out"));
}
