// Setting a password with a one-time link, and changing it.

import { question, say } from "./dialogs.js";
import { element } from "./elements.js";
import { attempt, entry, errorLine, formOf, showCard } from "./login-card.js";
import { logInAt, login, post } from "./login-state.js";
import { ssoButton } from "./sso.js";
import { labelled } from "./widgets.js";

const NEW = { type: "password", autocomplete: "new-password", required: true, minLength: 12, maxLength: 256 };
const ADVICE = "Use at least 12 characters, such as several words.";

function repeated(first, second) {
  if (first.value !== second.value) throw new Error("the two new passwords differ");
  return first.value;
}

/** Replaces the page with the form for the secret of a link. */
export async function showLinkForm(link) {
  const error = errorLine();
  let user;
  if (!await attempt({}, error, async () => ({ user } = await post("login/link", { link })))) {
    return showCard("Choose a password", error, element("a", { href: "." }, "Go to the login"));
  }
  const [first, second] = [entry("New password", "new-password", NEW), entry("New password again", "new-password-again", NEW)];
  let isSet = false;
  const act = async () => {
    const password = repeated(first[1], second[1]);
    if (!isSet) await post("login/new-password", { link, password });
    isSet = true;
    history.replaceState(null, "", location.pathname);
    await logInAt("login/password", { user, password });
  };
  showCard("Choose a password",
    formOf({ id: "link-form", verb: "Set password and log in", error, act },
      ...entry("Name", "user-name", { value: user, readOnly: true, autocomplete: "username" }), ...first, ...second,
      element("p", { className: "faint" }, ADVICE)),
    ssoButton("Use single sign-on instead", error, link), error);
}

export async function changePassword() {
  const { user } = login.token;
  const old = element("input", { id: "old-password", type: "password", autocomplete: "current-password", required: true });
  const [first, second] = ["new-password", "new-password-again"].map((id) => element("input", { id, ...NEW }));
  const act = () => post("login/new-password", { user, old_password: old.value, password: repeated(first, second) });
  const isChanged = await question({ title: "Change your password", verb: "Change", act },
    labelled("Current password", old), labelled("New password", first), labelled("New password again", second),
    element("p", { className: "faint" }, `${ADVICE} Your other logins end. Tokens, S3 keys and links stay.`));
  if (isChanged) say("Your password is changed.");
}
