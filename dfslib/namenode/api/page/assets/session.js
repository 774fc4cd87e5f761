// The current login. It is constant for the life of the page: when it ends or changes, the page is cleared and
// reloaded, so no view has to clean up. If a login is needed, this module shows the form and never finishes loading.

import { say } from "./dialogs.js";
import { showLoginForm } from "./login.js";
import { interrupted, login } from "./login-state.js";
import { isWithin, typed } from "./names.js";

/** Call after a 401 that did not come through requests.js. It never resolves if the login has ended. */
export { checkLogin } from "./login-state.js";

/** "ro", "rw" or "admin". */
export const rights = login.token?.rights ?? (login.status === "unchecked" ? "ro" : "admin");
/** The directory that the token is limited to, as text: "/" or "/team/docs". */
export const path = login.token?.path ?? "/";
/** The user that the token acts as, or null for root. */
export const uid = login.token?.uid ?? null;
/** Returns whether a path (see names.js) is within the token's directory, or one of its user's. */
export const mayReach = (target) => (login.directories ?? [path]).some((directory) => isWithin(target, typed(directory)));
export const mayWriteTo = (target) => rights !== "ro" && mayReach(target);
export const isAdmin = rights === "admin";
/** Whether the login covers the whole tree as root, which activity, mounts and replica locations require. */
export const seesEverything = path === "/" && uid === null;

/** Continues to the address whose error page sent the user here to log in. */
function followNext() {
  const next = new URLSearchParams(location.search).get("next");
  if (next === null) return;
  history.replaceState(null, "", location.pathname + location.hash);
  const root = new URL(".", document.baseURI).href;
  const target = new URL(root + next).href;
  if (target.startsWith(root)) location.assign(target);
}

if (["missing", "expired", "unknown"].includes(login.status)) {
  showLoginForm();
  await new Promise(() => {});
}
if (interrupted) say(interrupted);
followNext();
