// Requests to the namenode that serves this page. Each has a timeout and can be aborted.
//
// Options of `send` and `ask`: `headers`, `body`, `signal` (an AbortSignal) and `timeoutMs`. An aborted request throws
// the signal's reason, by default a DOMException named "AbortError".

const READ_TIMEOUT_MS = 30_000;
const CHANGE_TIMEOUT_MS = 300_000; // a recursive delete can take minutes

/** An error response. `code` is the `error` field of its JSON body, or "" if it came from a proxy. */
export class Refused extends Error {
  constructor(status, body) {
    const reason = body.message || `the server answered with status ${status}`;
    super(status === 403 ? `permission denied: ${reason}` : reason);
    this.status = status;
    this.code = body.error || "";
  }
}

/** A request that timed out or whose connection failed. A change may have been applied all the same. */
export class NoAnswer extends Error {}

let checkLogin = async () => {};

/** Sets the function that is awaited after each 401 response, before the caller sees it. */
export function onUnauthorized(check) {
  checkLogin = check;
}

const isRead = (method) => method === "GET" || method === "HEAD";

/** Runs `read` on the response, within the timeout. */
async function exchange(method, address, { headers, body, signal, timeoutMs, checksLogin = true }, read) {
  const limitMs = timeoutMs ?? (isRead(method) ? READ_TIMEOUT_MS : CHANGE_TIMEOUT_MS);
  const timeout = AbortSignal.timeout(limitMs);
  const either = signal ? AbortSignal.any([signal, timeout]) : timeout;
  try {
    const response = await fetch(address, { method, headers, body, cache: "no-store", signal: either });
    if (response.status === 401 && checksLogin) await checkLogin();
    const result = await read(response);
    signal?.throwIfAborted();
    return result;
  } catch {
    signal?.throwIfAborted();
    const reason = timeout.aborted ? `the server did not answer within ${limitMs / 1000} s` : "the server cannot be reached";
    throw new NoAnswer(isRead(method) ? reason : `${reason}, so the result is unknown`);
  }
}

/** Returns the Response, whatever its status. The timeout also covers reading its body. Throws NoAnswer. */
export function send(method, address, options = {}) {
  return exchange(method, address, options, (response) => response);
}

/** Returns the JSON body, or null if it is empty. Throws Refused or NoAnswer. */
export async function ask(method, address, options = {}) {
  const [{ ok, status }, text] = await exchange(method, address, options, async (response) => [response, await response.text()]);
  let body = null;
  try {
    body = text ? JSON.parse(text) : null;
  } catch {
    if (ok) throw new Refused(status, { message: "the answer did not come from a namenode: check the proxy" });
  }
  if (!ok) throw new Refused(status, body ?? {});
  return body;
}
