// Navigation. The URL's fragment selects the view: #/folder, #deleted/folder, #snapshots/folder,
// #shares/folder, and #cluster or, for a member, #keys.
//
// Each navigation aborts the signal of the previous view. That ends its requests, listeners and dialogs, so a late
// answer cannot reach the next view.

import { beginVisits, currentVisit } from "./visits.js";
import { beginCluster } from "./cluster.js";
import { showDeleted } from "./deleted.js";
import { $ } from "./elements.js";
import { showFolder } from "./files.js";
import { login, restarting } from "./login-state.js";
import { split, typed, viewOf } from "./names.js";
import { showPlace } from "./place.js";
import { isMember, mayReach } from "./session.js";
import { showShares } from "./shares.js";
import { showSnapshots } from "./snapshots.js";
import { loadTokens, tokensCard } from "./tokens.js";

let view = new AbortController();

function navigate() {
  view.abort();
  view = new AbortController();
  const place = location.hash.slice(1);
  if (place === (isMember ? "cluster" : "keys")) return location.replace(isMember ? "#keys" : "#cluster");
  const current = place.match(/^(cluster|keys)$|^(deleted|snapshots|shares)(?=\/)/)?.[0] ?? "files";
  const isCluster = current === "cluster";
  for (const name of ["files", "deleted", "snapshots", "shares", "cluster"]) $(name).hidden = name !== current;
  $("own-keys").hidden = current !== "keys";
  $("place").hidden = isCluster || current === "keys";
  $("to-files").ariaCurrent = $("place").hidden ? null : "page";
  $("to-keys").ariaCurrent = current === "keys" ? "page" : null;
  $("to-cluster").ariaCurrent = isCluster ? "page" : null;
  if (isCluster) document.title = "Cluster – DFS";
  else if (current === "keys") showKeys();
  else if (current === "files") showFolder(split(place), currentVisit(), view.signal);
  else showSection(current, split(place.slice(current.length)), view.signal);
  beginCluster();
}

function showKeys() {
  document.title = "Keys – DFS";
  tokensCard.hidden = false;
  $("own-keys").append(tokensCard);
  loadTokens();
}

function showSection(section, path, signal) {
  showPlace(path, section);
  ({ deleted: showDeleted, snapshots: showSnapshots, shares: showShares })[section](path, signal);
  signal.addEventListener("abort", () => $(section).replaceChildren());
  if (!document.querySelector("dialog[open]")) $(section).focus({ preventScroll: true });
}

/** Keeps a held key or the second half of a double click from acting on whatever the first one opened. */
function ignoreRepeats() {
  const ignore = (event) => {
    event.preventDefault();
    event.stopPropagation();
  };
  addEventListener("keydown", (event) => {
    if (event.repeat && event.key === "Enter") ignore(event);
  }, { capture: true });
  addEventListener("click", (event) => {
    if (event.detail > 1 && event.target.closest(".row, #crumbs, dialog") && !event.target.closest(".check, input, label")) ignore(event);
  }, { capture: true });
}

/** Keeps the browser from leaving the page to open a file that was dropped where no view accepts it. */
function refuseStrayDrops() {
  for (const type of ["dragover", "drop"]) {
    addEventListener(type, (event) => {
      if (event.defaultPrevented || !event.dataTransfer.types.includes("Files")) return;
      event.preventDefault();
      event.dataTransfer.dropEffect = "none";
    });
  }
}

$("starting").remove();
$("to-cluster").hidden = isMember;
$("to-keys").hidden = !(isMember && login.token.login);
if (isMember && !location.hash && login.home && mayReach(typed(login.home))) history.replaceState(null, "", viewOf(typed(login.home)));
beginVisits(login.token?.id ?? "", () => $("files") !== null);
ignoreRepeats();
refuseStrayDrops();
restarting.addEventListener("abort", () => view.abort());
addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", beginCluster);
navigate();
