// The dialog with the versions of one file.

import { openDialog } from "./dialogs.js";
import { download } from "./downloads.js";
import { button, element } from "./elements.js";
import { authorOf, endOf, isKept, sizeOf, versionOf } from "./history.js";
import { shown, urlOf, viewOf, when } from "./names.js";
import { Records, rowActions, rowButton } from "./records.js";
import { ask } from "./requests.js";
import { restore } from "./restores.js";
import { mayWriteTo } from "./session.js";
import { badge } from "./widgets.js";

/** Returns a function that shows a version: a folder in the list, anything else by calling `inspect(view, entry)`. */
export const viewer = (inspect, signal) => (version) => {
  if (version.type === "directory") location.hash = viewOf(version.place);
  else inspect({ path: version.place.slice(0, -1), signal, isPreview: true }, version);
};

export const downloadVersion = (version) => download(version.place.slice(0, -1), [version]);

/** Lists the versions of the live `path`. `inspect` is as for `viewer`. Resolves to whether one was restored. */
export function showVersions(path, inspect, signal) {
  const close = button({ onclick: () => dialog.close() }, "Close");
  const { dialog, closed } = openDialog({ id: "versions", title: `Versions of “${shown(path.at(-1))}”`, signal }, element("menu", {}, close));
  const view = viewer(inspect, closed);
  let exists = false;

  async function load(loading) {
    const items = (await ask("GET", urlOf("history", path), { signal: loading })).versions.map(versionOf);
    exists = !items[0].source;
    return { items, note: items.some(({ source }) => source) ? "" : "No older one is kept." };
  }

  function cells(version) {
    const { source, mtime } = version;
    const about = source ? `version of ${when(mtime)} in ${shown(source.label)}` : "current version";
    const restoreIt = async () => { if (await restore([version], { signal: closed, areMissing: !exists })) dialog.close("restored"); };
    return [
      when(mtime),
      sizeOf(version),
      source ? element("span", { className: "name" }, isKept(source) ? "" : shown(source.label)) : badge("Current", "good"),
      element("span", {}, endOf(version), version.removal && element("br"), element("bdi", { className: "faint" }, authorOf(version))),
      rowActions(
        rowButton("View", about, () => view(version)),
        rowButton("Download", about, () => downloadVersion(version)),
        source && mayWriteTo(path) && rowButton("Restore", about, restoreIt),
      ),
    ];
  }

  const text = (version) => `${when(version.mtime)} ${shown(version.source?.label ?? "current")} ${authorOf(version)}`;
  dialog.lastChild.before(new Records({ heads: ["Modified", "Size", "Snapshot", "Until", ""], noun: "version", load, cells, text, signal: closed }).node);
  return new Promise((resolve) => closed.addEventListener("abort", () => resolve(dialog.returnValue === "restored")));
}
