// Navigation. The URL's fragment selects the view: #/folder/subfolder or #cluster.
//
// Each navigation aborts the signal of the previous view. That ends its requests, listeners and dialogs, so a late
// answer cannot reach the next view.

import { beginVisits, currentVisit } from "./visits.js";
import { beginCluster } from "./cluster.js";
import { $ } from "./elements.js";
import { showFolder } from "./files.js";
import { login } from "./login-state.js";
import { split } from "./names.js";

let view = new AbortController();

function navigate() {
  view.abort();
  view = new AbortController();
  const place = location.hash.slice(1);
  const current = place === "cluster" ? "cluster" : "files";
  for (const name of ["files", "cluster"]) {
    $(name).hidden = name !== current;
    $(`to-${name}`).ariaCurrent = name === current ? "page" : null;
  }
  if (current === "cluster") document.title = "Cluster – DFS";
  else showFolder(split(place), currentVisit(), view.signal);
  beginCluster();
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
beginVisits(login.token?.id ?? "", () => $("files") !== null);
ignoreRepeats();
refuseStrayDrops();
addEventListener("hashchange", navigate);
document.addEventListener("visibilitychange", beginCluster);
navigate();
