// A folder picker: a path field above the subfolders of that path.

import { sentence } from "./dialogs.js";
import { button, element } from "./elements.js";
import { pagesOf } from "./folder.js";
import { icon } from "./icons.js";
import { byName, shown, shownPath, typed } from "./names.js";

const FOLDERS_SHOWN = 500;

/** Returns `{node, chosen()}`. It starts at `start`, and does not offer the paths in `excluded` (joined with "/"). */
export function folderPicker(start, excluded, signal) {
  const field = element("input", { id: "answer", autocomplete: "off", spellcheck: false });
  const folders = element("div", { id: "picker", tabIndex: -1 });
  let path = start;
  let listing = new AbortController();

  const note = (text) => element("p", { className: "faint" }, text);
  const link = (target, text) => button({ className: "quiet", onclick: () => { open(target); folders.focus(); } }, icon("directory"), element("span", {}, text));

  async function open(target) {
    path = target;
    field.value = shownPath(path);
    listing.abort();
    listing = new AbortController();
    const current = AbortSignal.any([listing.signal, signal]);
    const up = path.length ? [link(path.slice(0, -1), ".. (parent folder)")] : [];
    folders.replaceChildren(...up, note("Loading…"));
    try {
      const found = [];
      for await (const { entries } of pagesOf(target, current)) {
        found.push(...entries.filter(({ id, type }) => type === "directory" && !excluded.has([...target, id].join("/"))));
        if (found.length > FOLDERS_SHOWN) break;
      }
      folders.lastChild.replaceWith(...found.sort(byName).slice(0, FOLDERS_SHOWN).map(({ id, label }) => link([...target, id], label)));
      if (!found.length) folders.append(note("No subfolders."));
      if (found.length > FOLDERS_SHOWN) folders.append(note(`Only ${FOLDERS_SHOWN} folders are shown. Type the path of any other.`));
    } catch (error) {
      if (!current.aborted) folders.lastChild.replaceWith(note(sentence(error)));
    }
  }

  /** Returns the path in the field. Names that were not edited keep their exact bytes. */
  function chosen() {
    if (field.value === shownPath(path)) return path;
    return typed(field.value.trim(), path).map((name, depth) => (shown(name) === shown(path[depth] ?? "") ? path[depth] : name));
  }

  field.onfocus = () => field.select();
  open(start);
  return { node: element("div", {}, element("label", { className: "faint" }, "Destination folder", field), folders), chosen };
}
