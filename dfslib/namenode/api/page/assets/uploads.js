// The upload queue and its panel. Uploads continue while the user navigates.

import { Conflicts } from "./conflicts.js";
import { $, button, element } from "./elements.js";
import { lookUp, reportChange } from "./folder.js";
import { icon } from "./icons.js";
import { onRestart } from "./login-state.js";
import { address, counted, numbered, size, typed } from "./names.js";
import { ask } from "./requests.js";
import { store } from "./transfer.js";

const CONCURRENCY = 3; // of a browser's six connections, the others serve events, listings and previews
const RACES_MAX = 10; // how often another writer may get in first before an upload gives up
const FAILURES_SHOWN = 50;
const DRAW_EVERY_MS = 200;
const RATE_WINDOW_MS = 5000;

const emptyRound = () => ({ items: 0, bytes: 0, storedBytes: 0, uploaded: 0, skipped: 0, cancelled: 0, failed: [], samples: [] });

/** The totals since the panel was last idle. */
let round = emptyRound();
/** The next job is at the end. */
let waiting = [];
const running = new Set();
let drawTimer = 0;

export const isUploading = () => running.size > 0 || waiting.length > 0;
const bytesOf = (job) => job.file?.size ?? 0;

/** Uploads `items` (see dropped.js) into `folder`. */
export function upload(folder, items) {
  if (!items.length) return;
  if (!isUploading() && !round.failed.length) round = emptyRound();
  const conflicts = new Conflicts(items.length);
  round.items += items.length;
  enqueue(items.map((item) => ({ ...item, target: typed(item.path, folder), conflicts })));
}

function enqueue(jobs) {
  for (const job of jobs) round.bytes += bytesOf(job);
  waiting = jobs.toReversed().concat(waiting);
  $("transfers").hidden = false;
  startJobs();
  draw();
}

function startJobs() {
  while (running.size < CONCURRENCY && waiting.length) run(waiting.pop());
}

async function run(job) {
  const active = { job, sent: 0, controller: new AbortController() };
  active.line = createLine(active);
  running.add(active);
  $("active").append(active.line);
  const { signal } = active.controller;
  let isStored = false;
  try {
    isStored = await send(job, signal, (sent) => { active.sent = sent; });
    round[isStored ? "uploaded" : "skipped"]++;
  } catch (error) {
    if (signal.aborted) round.cancelled++;
    else round.failed.push({ job, reason: error.message });
  }
  if (isStored) round.storedBytes += bytesOf(job);
  else round.bytes -= bytesOf(job);
  running.delete(active);
  active.line.remove();
  startJobs();
  if (!isUploading()) draw();
}

/**
 * Stores one item, and returns false if the user skipped it. The write is conditional on what the user was shown: no
 * file, or that version of it. If another writer got in between, the decision is made again.
 */
async function send({ file, target, error, conflicts }, signal, onProgress) {
  if (error) throw error;
  if (!file) {
    await ask("POST", address(target, "op=mkdir&parents=true"));
    reportChange(target);
    return true;
  }
  const folder = target.slice(0, -1);
  const incoming = { type: "file", size: file.size, mtime: file.lastModified / 1000 };
  let choice = null;
  for (let races = 0; races < RACES_MAX; races++) {
    let path = target;
    const existing = await lookUp(path, { signal });
    if (existing && choice !== "both") {
      choice = await conflicts.decide({ folder, existing, incoming, mayReplace: existing.type === "file", signal });
      signal.throwIfAborted();
      if (choice === "skip") return false;
    }
    for (let number = 1, taken = existing; taken && choice === "both"; number++) {
      path = [...folder, numbered(target.at(-1), number)];
      taken = await lookUp(path, { signal });
    }
    // A proxy that compresses marks ETags as weak, and If-Match never accepts a weak one.
    const etag = existing && choice === "replace" && existing.headers.get("ETag").replace(/^W\//, "");
    const condition = etag ? { "If-Match": etag } : { "If-None-Match": "*" };
    try {
      await store(path, file, { condition, signal, onProgress });
      reportChange(path);
      return true;
    } catch (failure) {
      if (failure.status !== 412) throw failure;
      onProgress(0);
    }
  }
  throw new Error("another client keeps changing this file");
}

function cancelAll() {
  round.cancelled += waiting.length;
  for (const job of waiting.splice(0)) round.bytes -= bytesOf(job);
  for (const { controller } of running) controller.abort();
}

function createLine({ job, controller }) {
  return element("li", {}, element("span", { title: job.path }, job.path), element("small"),
    button({ className: "quiet", ariaLabel: `Cancel ${job.path}`, onclick: () => controller.abort() }, icon("close")));
}

/** Returns the recent upload rate in bytes per second. */
function rateAt(sent) {
  const now = performance.now();
  round.samples = [...round.samples.filter((sample) => now - sample.at < RATE_WINDOW_MS && sample.sent <= sent), { at: now, sent }];
  const [oldest] = round.samples;
  return now > oldest.at ? (sent - oldest.sent) / (now - oldest.at) * 1000 : 0;
}

function draw() {
  clearTimeout(drawTimer);
  if (!$("transfers")) return; // the login has ended
  const busy = isUploading();
  if (busy) drawTimer = setTimeout(draw, DRAW_EVERY_MS);
  let sent = round.storedBytes;
  for (const active of running) {
    sent += active.sent;
    active.line.querySelector("small").textContent = `${size(active.sent)} of ${size(bytesOf(active.job))}`;
  }
  const { items, uploaded, skipped, cancelled, failed } = round;
  const others = Object.entries({ skipped, cancelled, failed: failed.length }).filter(([, count]) => count);
  $("transfers-title").textContent = `${uploaded.toLocaleString()} of ${counted(items, "item")} uploaded`
    + others.map(([outcome, count]) => `, ${count.toLocaleString()} ${outcome}`).join("");
  $("transfers-bytes").textContent = busy ? `${size(sent)} of ${size(round.bytes)} · ${size(rateAt(sent))}/s` : size(sent);
  $("transfers-progress").value = round.bytes ? sent / round.bytes : 0;
  $("transfers-progress").hidden = $("transfers-cancel").hidden = !busy;
  $("transfers-close").hidden = busy;
  $("retry").hidden = busy || !failed.length;
  $("failures").replaceChildren(...failed.slice(0, FAILURES_SHOWN).map(({ job, reason }) => element("li", {}, `${job.path}: ${reason}`)));
}

$("transfers-cancel").onclick = cancelAll;
$("retry").onclick = () => enqueue(round.failed.splice(0).map(({ job }) => job));
$("transfers-close").onclick = () => {
  $("transfers").hidden = true;
  round = emptyRound();
};
addEventListener("beforeunload", (event) => { if (isUploading() && $("transfers")) event.preventDefault(); });
onRestart(() => {
  const unfinished = waiting.length + running.size + round.failed.length;
  return unfinished ? `An upload was interrupted with ${counted(unfinished, "item")} left. Upload again to finish it.` : "";
});
