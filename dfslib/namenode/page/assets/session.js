// The current login. It is constant for the life of the page: when it ends or changes, the page is cleared and
// reloaded, so no view has to clean up.

import { login } from "./login.js";
import { onUnauthorized } from "./requests.js";

/** "ro", "rw" or "admin". */
export const rights = "admin";
/** The directory that the token is limited to, as text: "/" or "/team/docs". */
export const path = "/";
export const mayWrite = rights !== "ro";
export const isAdmin = rights === "admin";

/** Call after a 401 that did not come through requests.js. It never resolves if the login has ended. */
export async function checkLogin() {
  await login();
  location.reload();
  await new Promise(() => {});
}

onUnauthorized(checkLogin);
