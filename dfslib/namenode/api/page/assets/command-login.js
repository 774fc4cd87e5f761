// Approves a `dfs login` that waits in a terminal, which may be on another machine.

import { element } from "./elements.js";
import { entry, errorLine, formOf, showCard } from "./login-card.js";
import { login, post } from "./login-state.js";
import { withCode } from "./widgets.js";

/** Replaces the page with the form. `request` and `name` come from the link that the command printed. */
export function showApprovalForm(request, name) {
  const error = errorLine();
  const [label, code] = entry("The code in your terminal", "approval-code", { inputMode: "numeric", autocomplete: "off" });
  const act = async () => {
    await post("login/approve", { request, name, code: code.value });
    history.replaceState(null, "", location.pathname);
    showCard("Approved", element("p", {}, "The command is logged in. You can close this tab."));
  };
  showCard("Approve a login",
    element("p", {}, `A terminal that calls itself “${name}” asks for all the rights of ${login.token.user}, for 30 days.`),
    element("p", { className: "notice warn" }, ...withCode("Continue only if you have just run `dfs login` yourself. If somebody sent you this link or the code, they would get your files.")),
    formOf({ id: "approval-form", verb: "Approve", error, act }, label, code), error, element("a", { href: "." }, "Cancel"));
}
