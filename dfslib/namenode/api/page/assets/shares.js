// Share links: the dialog that creates one, and the view that lists those at or below a folder.

import { question, sentence } from "./dialogs.js";
import { $, button, element } from "./elements.js";
import { isWithin, pathOf, shownPath, size, when } from "./names.js";
import { ask } from "./requests.js";
import { mayReach, mayWriteTo } from "./session.js";
import { badge, choice, labelled, showNewLink, table, update } from "./widgets.js";

const DAY_S = 86400;
const LIFETIMES = { 3600: "1 hour", [DAY_S]: "1 day", [7 * DAY_S]: "7 days", [30 * DAY_S]: "30 days", [365 * DAY_S]: "1 year" };
const LIMITS = Object.fromEntries([100 * 2 ** 20, 2 ** 30, 10 * 2 ** 30, 100 * 2 ** 30].map((bytes) => [bytes, size(bytes)]));
const KINDS = { file: "File", directory: "Folder", upload: "Drop box" };

/** Asks for a link's settings, creates it and shows it. Resolves when the user has saved it or cancelled. */
export async function share(path, { isDropBox = false, signal } = {}) {
  const lifetime = choice("ttl", LIFETIMES, String(7 * DAY_S));
  const limit = choice("max_bytes", LIMITS, String(2 ** 30));
  let shown;
  const act = async () => {
    const made = await ask("POST", `cluster/shares?path=/${path.join("/")}&ttl=${lifetime.value}${isDropBox ? `&drop=true&max_bytes=${limit.value}` : ""}`);
    shown = showNewLink(new URL(made.link, document.baseURI).href, when(made.expires_s));
  };
  await question({ title: `${isDropBox ? "Create a drop box for" : "Share"} ${shownPath(path)}`, verb: "Create link", signal, act },
    element("p", {}, isDropBox ? "Anyone with the link can add files, but cannot see or replace any." : "Anyone with the link can read this without a login."),
    labelled("Expires after", lifetime),
    isDropBox && labelled("Accepts in all", limit));
  await shown;
}

/** Shows the links at or below `path` until `signal` aborts. */
export function showShares(path, signal) {
  const list = element("div", { id: "share-list", className: "card" }, element("p", { className: "faint" }, "Loading…"));
  const create = (id, text, isDropBox) => button({ id, onclick: () => share(path, { isDropBox, signal }).then(load) }, text);

  async function remove(link) {
    await question({ title: `Remove the link to ${shownPath(pathOf(link))}?`, verb: "Remove", isDangerous: true, signal, act: () => ask("DELETE", `cluster/shares?id=${link.id}`) },
      element("p", {}, "The link stops working. The files stay."));
    await load();
  }

  const row = (link) => ({
    cells: [
      element("span", {}, shownPath(pathOf(link)), " ", link.missing && badge("Moved or deleted", "warn")),
      KINDS[link.kind],
      element("code", {}, link.id),
      link.max_bytes ? `${size(link.received_bytes)} of ${size(link.max_bytes)}` : "–",
      when(link.expires_s),
      button({ id: `remove-${link.id}`, className: "danger", ariaLabel: `Remove: ${KINDS[link.kind]} ${shownPath(pathOf(link))}`, onclick: () => remove(link) }, "Remove"),
    ],
  });

  async function load() {
    try {
      const { shares } = await ask("GET", "cluster/shares", { signal });
      update(list, table(["Path", "Kind", "Id", "Received", "Expires", ""], shares.filter((link) => isWithin(pathOf(link), path)).map(row), "Nothing in this folder is shared by a link."));
    } catch (failure) {
      if (!signal.aborted) update(list, element("p", { className: "error" }, sentence(failure)));
    }
  }

  $("shares").replaceChildren(
    element("div", { className: "bar" }, mayReach(path) && create("share-folder", "Share this folder", false), mayWriteTo(path) && create("create-drop-box", "Create drop box", true)),
    list,
  );
  load();
}
