// The view of what was deleted below a directory and is still in a snapshot.

import { showDetails } from "./details.js";
import { $, button, element } from "./elements.js";
import { SEARCH_TIMEOUT_MS, versionOf } from "./history.js";
import { icon, kindOf } from "./icons.js";
import { counted, shown, size, urlOf, when } from "./names.js";
import { Records, rowActions, rowButton } from "./records.js";
import { ask } from "./requests.js";
import { restore } from "./restores.js";
import { mayWriteTo } from "./session.js";
import { downloadVersion, viewer } from "./versions.js";

export function showDeleted(path, signal) {
  const view = viewer(showDetails, signal);
  const text = (version) => version.path.slice(path.length).map(shown).join("/");
  const restoreAll = button({ id: "restore-all", hidden: true, onclick: () => restoreSome(records.matches) });

  async function load(loading) {
    const { versions, more } = await ask("GET", urlOf("history", path, "op=deleted"), { signal: loading, timeoutMs: SEARCH_TIMEOUT_MS });
    const items = versions.map(versionOf).sort((a, b) => b.snapshotTime - a.snapshotTime);
    return { items, note: more ? "There are more: open a subfolder to see them." : "" };
  }

  async function restoreSome(versions) {
    await restore(versions, { signal, areMissing: true });
    records.reload();
  }

  const cells = (version) => [
    element("span", { className: "name" }, icon(kindOf(version)), element("bdi", {}, text(version))),
    version.type === "file" ? size(version.size) : "",
    when(version.snapshotTime),
    rowActions(
      rowButton("View", text(version), () => view(version)),
      rowButton("Download", text(version), () => downloadVersion(version)),
      mayWriteTo(path) && rowButton("Restore", text(version), () => restoreSome([version])),
    ),
  ];

  function onDraw() {
    const isHidden = !mayWriteTo(path) || records.matches.length < 2;
    if (isHidden && document.activeElement === restoreAll) $("deleted").focus();
    restoreAll.hidden = isHidden;
    restoreAll.textContent = `Restore all ${counted(records.matches.length, "item")}`;
  }

  const empty = "No snapshot has anything that was deleted from this folder or its subfolders.";
  const records = new Records({ heads: ["Name", "Size", "Last seen", ""], noun: "deleted item", empty, load, cells, text, onDraw, signal });
  $("deleted").replaceChildren(element("section", { className: "card" },
    element("header", {}, element("h2", {}, "Deleted files"), restoreAll), records.node));
}
