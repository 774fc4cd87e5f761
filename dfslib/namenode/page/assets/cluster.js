// The cluster as it is now, asked again every few seconds.

import { size, when } from "./names.js";
import { ask } from "./requests.js";

const $ = (id) => document.getElementById(id);
const EVERY_MS = 3000;
const MOUNTS_SHOWN = 100;
const OF_MOUNTS = ["locks", "directories", "recalls", "fences", "untold", "lost"];

function element(kind, text, ...below) {
  const made = document.createElement(kind);
  made.append(text, ...below);
  return made;
}

/** What is wrong, in words, with the command that helps. */
function warningsOf(cluster, mounts) {
  const { metadata, repair, nodes } = cluster;
  const away = nodes.filter((node) => node.state === "dead" || node.state === "suspect");
  const found = [];
  if (metadata.state !== "open") found.push(["The metadata is not served yet", metadata.detail, "dfs status"]);
  for (const { about, command } of cluster.group.warnings) found.push(["The group of namenodes", about, command]);
  if (metadata.damage) found.push(["The metadata was damaged, and was restored", metadata.damage, "dfs fsck"]);
  if (metadata.held) found.push(["Nothing is deleted since the metadata was restored", "look through /lost+found", "dfs release"]);
  if (repair.lost) found.push([`${repair.lost} blocks have no good copy left`, "the files that use them cannot be read whole", "dfs fsck"]);
  if (repair.short) found.push([`${repair.short} blocks lack copies`, repairing(repair), "dfs status"]);
  for (const node of away) found.push([`The datanode ${node.url} is ${node.state}`, `last heard of ${when(node.last_seen)}`, `dfs forget ${node.id.slice(0, 8)}`]);
  for (const one of cluster.exports.filter((one) => one.state === "away")) {
    found.push([`The files in ${one.path} cannot be read`, "the machine that has them is away", "dfs status"]);
  }
  for (const node of nodes.filter((one) => one.state === "alive" && !one.writable)) {
    found.push([`The datanode ${node.url} takes no writes`, `${size(node.free)} are free there`, "dfs df -h"]);
  }
  for (const mount of mounts.filter((one) => one.lost)) {
    found.push([`The mount ${mount.name} has changes that conflicted or failed`, "see its log and /lost+found", "dfs status"]);
  }
  for (const mount of mounts.filter((one) => one.blocking_s)) {
    found.push([`Others are waiting for the mount ${mount.name}`, "evict it if its host is down", "dfs status"]);
  }
  return found;
}

/** Who may do what, with the command that changes or shows it. */
function accessOf(auth) {
  if (auth === "open") {
    return ["Everybody who reaches this page may read, change and delete everything. To have them need a token: ", element("code", "dfs token create --admin")];
  }
  return auth === "required" ? ["Everybody needs a token here. To see whose there are: ", element("code", "dfs token ls")] : [];
}

/** What the namenode says, or null where this user's token does not reach so far. */
async function askIfAllowed(address) {
  try {
    return await ask("GET", address);
  } catch (error) {
    if (error.status === 403 || error.status === 404) return null;
    throw error;
  }
}

let areMountsRefused = false;

/** Who is refused them is so only while he looks at them: the audit has a line each time. */
async function askForMounts(isShown) {
  if (areMountsRefused && !isShown) return null;
  const known = await askIfAllowed(`cluster/mounts?limit=${MOUNTS_SHOWN}`);
  areMountsRefused = !known;
  return known;
}

let before = null;

function repairing(repair) {
  const now = performance.now();
  const last = before;
  if (!last || now - last.at > 30000) before = { at: now, done: repair.done };
  const rate = last && repair.done > last.done ? (repair.done - last.done) / (now - last.at) : 0;
  const left = rate ? `, about ${Math.ceil(repair.short / rate / 60000)} minutes to go` : "";
  return `${repair.running} are being copied${left}`;
}

function showFigures(cluster, space) {
  const alive = cluster.nodes.filter((node) => node.state === "alive").length;
  const figures = [
    [`${alive} of ${cluster.nodes.length}`, "datanodes alive"],
    [size(space.available), "left for files"],
    [size(space.bytes), `in ${space.files.toLocaleString()} files`],
    [cluster.metadata.copied_until ? when(cluster.metadata.copied_until) : "–", "last copy of the metadata"],
  ];
  $("figures").replaceChildren(...figures.map(([value, text]) => element("div", element("b", value), element("span", text))));
}

function table(place, heads, lines, none) {
  const rows = lines.map((cells) => element("tr", "", ...cells.map((cell) => element("td", cell))));
  place.replaceChildren(...(lines.length
    ? [element("tr", "", ...heads.map((head) => element("th", head))), ...rows]
    : [element("tr", element("td", none))]));
}

function showMounts(known) {
  const rows = (known?.mounts ?? []).map((mount) =>
    [mount.name, mount.connected ? "yes" : "no", mount.version, ...OF_MOUNTS.map((figure) => mount[figure].toLocaleString())]);
  if (known?.count > rows.length) rows.push([`and ${(known.count - rows.length).toLocaleString()} more`]);
  table($("mounts"), ["Mount", "Connected", "Version", "Locks", "Directories of its own", "Recalls", "Fences", "Untold", "Lost"],
    rows, known ? "Nobody has mounted the tree." : "They are shown to who may read all of the tree.");
}

function plot(name, values, everyS, unit) {
  const quiet = new Array(Math.max(0, (15 * 60) / everyS - values.length)).fill(0); // before the namenode's start
  const rates = [...quiet, ...values].map((value) => value / everyS);
  const most = Math.max(...rates, 0);
  const width = Math.max(1, rates.length - 1);
  const line = rates.map((rate, index) => `L${index} ${60 - (most ? (rate / most) * 58 : 0)}`).join("");
  const svg = document.createElementNS("http://www.w3.org/2000/svg", "svg");
  svg.setAttribute("viewBox", `0 0 ${width} 60`);
  svg.setAttribute("preserveAspectRatio", "none");
  svg.setAttribute("aria-hidden", "true");
  const path = document.createElementNS("http://www.w3.org/2000/svg", "path");
  path.setAttribute("d", `M0 60${line}L${width} 60Z`);
  svg.append(path);
  const text = `${name}: ${unit(rates.at(-1) ?? 0)} now, at most ${unit(most)}`;
  return element("figure", svg, element("figcaption", text));
}

async function refresh() {
  const isShown = !$("cluster").hidden;
  try {
    const cluster = await ask("GET", "cluster");
    const isOpen = cluster.metadata.state === "open";
    const mounts = isOpen ? await askForMounts(isShown) : null;
    const warnings = warningsOf(cluster, mounts?.mounts ?? []);
    $("state").textContent = warnings.length ? `${warnings.length} to look at` : "healthy";
    $("state").classList.toggle("bad", warnings.length > 0);
    $("log-out").hidden = cluster.auth !== "required";
    if (!isShown) return;
    $("access").replaceChildren(...accessOf(cluster.auth));
    $("warnings").replaceChildren(...warnings.map(([what, detail, command]) =>
      element("p", element("strong", what), `: ${detail}. `, element("code", command))));
    const activity = await askIfAllowed("cluster/activity");
    const bytes = (rate) => `${size(rate)}/s`;
    $("plots").replaceChildren(...(activity ? [
      plot("Requests", activity.requests, activity.every_s, (rate) => `${Math.round(rate)}/s`),
      plot("Read", activity.sent_bytes, activity.every_s, bytes),
      plot("Written, all copies", activity.stored_bytes, activity.every_s, bytes),
    ] : []));
    table($("nodes"), ["Address", "State", "Used", "Free", "Blocks"], cluster.nodes.map((node) =>
      [node.url, node.slow ? `${node.state}, slow` : node.state, size(node.used), size(node.free), node.blocks.toLocaleString()]), "No datanode has come yet.");
    const { namenodes } = cluster.group;
    $("group").hidden = !namenodes.length;
    table($("namenodes"), ["Address", "Role", "Term", "Changes it lacks"], namenodes.map((one) =>
      [one.url, one.role, one.term.toLocaleString(), one.lag?.toLocaleString() ?? "–"]), "");
    if (!isOpen) return;
    showFigures(cluster, await ask("GET", "cluster/df"));
    showMounts(mounts);
  } catch (error) {
    $("state").textContent = "no answer";
    $("state").classList.add("bad");
    if (isShown) $("warnings").replaceChildren(element("p", error.message));
  }
}

let timer = 0;

/** Asks now, and goes on while somebody looks. */
export async function beginCluster() {
  clearTimeout(timer);
  if (!document.hidden) await refresh();
  clearTimeout(timer);
  timer = setTimeout(beginCluster, EVERY_MS);
}
