// The cluster view's card for erasure coding: policies, progress, space saved and missing shards.

import { element } from "./elements.js";
import { size } from "./names.js";
import { badge, table, withCode } from "./widgets.js";

const count = (number, noun) => `${number.toLocaleString()} ${noun}${number === 1 ? "" : "s"}`;

function period(seconds) {
  if (!seconds) return "No delay";
  const [length, unit] = [[86400, "day"], [3600, "hour"], [60, "minute"], [1, "second"]].find(([one]) => seconds % one === 0);
  return count(seconds / length, unit);
}

function progress({ encoded_bytes: encoded, waiting_bytes: waiting, problem }) {
  return element("span", {},
    waiting > 0 && element("meter", { value: (encoded / (encoded + waiting)).toFixed(3), ariaLabel: "Share encoded" }),
    ` ${size(encoded)} encoded`, waiting > 0 && `, ${size(waiting)} waiting`,
    problem && element("small", {}, "Paused: ", ...withCode(problem)));
}

function state(status) {
  if (status.unreadable_stripes) return badge(`${count(status.unreadable_stripes, "stripe")} unreadable`, "bad");
  if (status.degraded_stripes) return badge(`${count(status.degraded_stripes, "stripe")} degraded`, "warn");
  if (!status.counted) return badge("Counting");
  if (status.policies.some(({ problem }) => problem)) return badge("Paused", "warn");
  if (status.decoding_bytes) return badge("Decoding");
  return status.waiting_bytes ? badge("Encoding") : badge("Up to date", "good");
}

/** The card's content for a body of `GET /erasure`, or null if erasure coding is neither used nor possible. */
export function erasure(status) {
  if (!status.policies.length && !status.stripes) {
    const hint = `Not enabled. \`dfs ec enable DIR\` stores cold data as ${status.default_scheme} shards instead of replicas.`;
    return status.default_scheme ? element("p", { className: "faint" }, ...withCode(hint)) : null;
  }
  const saved = status.saved_bytes < 0 ? `${size(-status.saved_bytes)} more than replicas` : `${size(status.saved_bytes)} saved`;
  const facts = [
    status.encoded_bytes && `${size(status.encoded_bytes)} stored in ${size(status.stored_bytes)}, ${saved}`,
    status.recent_bytes && `${size(status.recent_bytes)} not cold yet`,
    status.small_bytes && `${size(status.small_bytes)} too small to encode`,
    status.decoding_bytes && `${size(status.decoding_bytes)} returning to replicas`,
  ];
  const row = (policy) => ({ cells: [policy.path, policy.scheme, count(policy.survives, "failure"), period(policy.after_s), progress(policy)] });
  return element("div", {},
    element("p", {}, state(status), " ", facts.filter(Boolean).join("; ")),
    table(["Directory", "Scheme", "Survives", "Encoded after", "Progress"], status.policies.map(row), "No directory has a policy."));
}
