// The token that a cluster may ask for. The browser keeps it in a cookie, which no script can read.

const $ = (id) => document.getElementById(id);

let entering = null;

/** Asks for a token until one is accepted. Whoever needed it waits for that, and goes on. */
export function login() {
  entering ??= new Promise((resolve) => {
    const dialog = $("login");
    $("token").value = "";
    $("login-error").textContent = "";
    dialog.onclose = () => dialog.showModal(); // Escape: there is nothing to see without one
    dialog.querySelector("form").onsubmit = async (event) => {
      event.preventDefault();
      $("login-yes").disabled = true;
      $("login-error").textContent = await refusal($("token").value.trim());
      $("login-yes").disabled = false;
      if ($("login-error").textContent) return $("token").select();
      dialog.onclose = null;
      dialog.close();
      $("token").value = "";
      entering = null;
      resolve();
    };
    dialog.showModal();
  });
  return entering;
}

/** Where the cookie is for: behind a proxy the namenode does not know it. */
function place() {
  return new URLSearchParams({ page: new URL(".", document.baseURI).pathname });
}

/** Logs in with a token or the setup code. Returns why that failed, or "" on success. */
async function refusal(entered) {
  try {
    let token = entered;
    if (!/^(dfs|root)_/.test(entered) && entered.replace(/[^a-z0-9]/gi, "").length === 16) {
      const answer = await fetch("login", { method: "POST", body: JSON.stringify({ code: entered, name: "web page" }) });
      const body = await answer.json();
      if (!answer.ok) return body.message;
      token = body.token;
      await showOnce(token);
    }
    const answer = await fetch(`login?${place()}`, { method: "POST", body: token });
    if (answer.ok) return "";
    if (answer.status === 401) return "This token is not valid here. It may have expired, or been revoked.";
    return `The server answered ${answer.status}. Is this a whole token?`;
  } catch {
    return "The namenode does not answer. Try again in a moment.";
  }
}

function showOnce(token) {
  return new Promise((resolve) => {
    $("first-token-text").value = token;
    $("first-token").onclose = () => {
      $("first-token-text").value = "";
      resolve();
    };
    $("first-token").showModal();
    $("first-token-text").select();
  });
}

/** Has the browser forget the token, and the page what it has shown. */
export async function logout() {
  await fetch(`logout?${place()}`, { method: "POST" });
  location.reload();
}
