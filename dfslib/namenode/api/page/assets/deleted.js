// The view of what was deleted below a directory and can still be restored.

import { showDetails } from "./details.js";
import { $, button, element } from "./elements.js";
import { SEARCH_TIMEOUT_MS, authorOf, endOf, sizeOf, versionOf } from "./history.js";
import { icon, kindOf } from "./icons.js";
import { counted, shown, urlOf } from "./names.js";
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
    let page;
    do { // a long search answers before it has found anything
      const after = page ? `&after=${encodeURIComponent(page.after)}` : "";
      page = await ask("GET", urlOf("history", path, `op=deleted${after}`), { signal: loading, timeoutMs: SEARCH_TIMEOUT_MS });
    } while (page.more && !page.versions.length && !page.missing.length);
    const items = page.versions.map(versionOf).sort((a, b) => b.endTime - a.endTime);
    const lost = page.missing.length && `${counted(page.missing.length, "deleted file")} can no longer be restored.`;
    return { items, note: [lost, page.more && "There are more: open a subfolder to see them."].filter(Boolean).join(" ") };
  }

  async function restoreSome(versions) {
    await restore(versions, { signal, areMissing: true });
    records.reload();
  }

  const cells = (version) => [
    element("span", { className: "name" }, icon(kindOf(version)), element("bdi", {}, text(version))),
    sizeOf(version),
    endOf(version),
    element("bdi", {}, authorOf(version)),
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

  const empty = "Nothing that was deleted from this folder or its subfolders can be restored.";
  const records = new Records({ heads: ["Name", "Size", "When", "By", ""], noun: "deleted item", empty, load, cells, text, onDraw, signal });
  $("deleted").replaceChildren(element("section", { className: "card" },
    element("header", {}, element("h2", {}, "Deleted files"), restoreAll), records.node));
}
