// Plots of the cluster's recent activity.

import { element } from "./elements.js";
import { size } from "./names.js";

const SPAN_MINUTES = 15;
const HEIGHT = 60;

function svg(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

/** The time before the namenode started stays blank. */
function plot(name, counts, everyS, format) {
  const rates = counts.map((count) => count / everyS);
  const peak = Math.max(...rates, 0);
  const width = (SPAN_MINUTES * 60) / everyS;
  const start = width - rates.length;
  const steps = rates.map((rate, index) => `V${HEIGHT - (peak && (rate / peak) * (HEIGHT - 2))}H${start + index + 1}`).join("");
  return element("figure", { className: "card" },
    element("figcaption", {}, element("span", {}, name), element("b", {}, format(rates.at(-1) ?? 0)), element("small", {}, `peak ${format(peak)}`)),
    svg("svg", { viewBox: `0 0 ${width} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
      svg("path", { d: `M${start} ${HEIGHT}${steps}V${HEIGHT}Z` })),
    element("div", { className: "axis" }, element("small", {}, `${SPAN_MINUTES} min ago`), element("small", {}, "now")));
}

/** The plots for a body of `GET /cluster/activity`. */
export function plots({ every_s: everyS, requests, sent_bytes: read, stored_bytes: written }) {
  const bytes = (rate) => `${size(rate)}/s`;
  return [
    plot("Requests", requests, everyS, (rate) => `${rate.toLocaleString(undefined, { maximumFractionDigits: 1 })}/s`),
    plot("Read", read, everyS, bytes),
    plot("Written, all replicas", written, everyS, bytes),
  ];
}
