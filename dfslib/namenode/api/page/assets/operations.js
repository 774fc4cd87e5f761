// Creating, renaming, moving and deleting. `view` has the folder's `path` and a `signal` that closes the dialog.
// Each function resolves to whether the operation was completed.

import { Conflicts } from "./conflicts.js";
import { question, say } from "./dialogs.js";
import { element } from "./elements.js";
import { lookUp, reportChange } from "./folder.js";
import { address, counted, edited, isWithin, numbered, shownPath } from "./names.js";
import { folderPicker } from "./picker.js";
import { ask } from "./requests.js";

const NAMES_SHOWN = 5;

const subject = (entries) => (entries.length === 1 ? `“${entries[0].label}”` : counted(entries.length, "item"));

/** Sends a change, and refreshes `paths` in the list even if the answer was lost. */
async function change(method, query, ...paths) {
  try {
    await ask(method, address(paths[0], query));
  } finally {
    paths.forEach(reportChange);
  }
}

const renameTo = (source, target) => change("POST", `op=rename&noreplace=true&to=/${target.join("/")}`, source, target);

function askForName(view, { title, verb, entry, act }) {
  const field = element("input", { id: "answer", value: entry?.label ?? "", ariaLabel: "Name", autocomplete: "off", spellcheck: false });
  const asked = question({
    title,
    verb,
    signal: view.signal,
    async act() {
      try {
        await act([...view.path, edited(field.value, entry?.id)]);
      } catch (error) {
        throw error.code === "EEXIST" ? new Error(`“${field.value.trim()}” already exists. Enter another name.`) : error;
      }
    },
  }, field);
  const dot = entry?.type === "file" ? field.value.lastIndexOf(".") : 0;
  field.setSelectionRange(0, dot > 0 ? dot : field.value.length);
  return asked;
}

export const newFolder = (view) => askForName(view, { title: "New folder", verb: "Create", act: (path) => change("POST", "op=mkdir", path) });

export const rename = (view, [entry]) => askForName(view, {
  title: `Rename ${subject([entry])}`,
  verb: "Rename",
  entry,
  act: (target) => target.at(-1) === entry.id || renameTo([...view.path, entry.id], target),
});

/**
 * Returns a function that applies an action to the entries in order, and stops at the first failure. Called again, it
 * continues with the entry that failed. An action returns false if it skipped its entry.
 */
function batch(entries, { verb, doing, done }) {
  let next = 0;
  let changed = 0;
  return async ({ stopped, progress }, action) => {
    const summary = () => `${done} ${changed.toLocaleString()} of ${counted(entries.length, "item")}.`;
    for (; next < entries.length && !stopped.aborted; next++) {
      const entry = entries[next];
      progress(`${doing} ${subject([entry])} (${(next + 1).toLocaleString()} of ${entries.length.toLocaleString()})…`, next + 1 < entries.length);
      try {
        if (await action(entry) !== false) changed++;
      } catch (error) {
        throw new Error(`${changed ? `${summary()} ` : ""}Cannot ${verb} ${subject([entry])}: ${error.message}`);
      }
    }
    say(changed === entries.length ? `${done} ${subject(entries)}.` : summary());
  };
}

export function remove(view, entries) {
  const run = batch(entries, { verb: "delete", doing: "Deleting", done: "Deleted" });
  const names = entries.slice(0, NAMES_SHOWN).map(({ label }) => label);
  if (entries.length > NAMES_SHOWN) names.push(`and ${(entries.length - NAMES_SHOWN).toLocaleString()} more`);
  const hasFolder = entries.some(({ type }) => type === "directory");

  async function removeOne({ id, type }) {
    try {
      await change("DELETE", type === "directory" ? "recursive=true" : "", [...view.path, id]);
    } catch (error) {
      if (error.code !== "ENOENT") throw error;
    }
  }

  return question(
    { title: `Delete ${subject(entries)}?`, verb: "Delete", isDangerous: true, signal: view.signal, act: (control) => run(control, removeOne) },
    entries.length > 1 && element("ul", {}, ...names.map((name) => element("li", {}, name))),
    element("p", {}, `${hasFolder ? "Folders are deleted with everything in them. " : ""}Only what a snapshot has can be restored, under Deleted.`),
  );
}

export async function move(view, entries) {
  const run = batch(entries, { verb: "move", doing: "Moving", done: "Moved" });
  const conflicts = new Conflicts(entries.length);
  const sources = entries.map(({ id }) => [...view.path, id]);
  const closed = new AbortController();
  const picker = folderPicker(view.path, new Set(sources.map((path) => path.join("/"))), closed.signal);

  // A rename cannot be made conditional on the file that it would overwrite, so moving never replaces.
  async function moveOne(entry, folder, signal) {
    for (let number = 0; ; number++) {
      const target = [...folder, number ? numbered(entry.id, number) : entry.id];
      try {
        return await renameTo([...view.path, entry.id], target);
      } catch (error) {
        if (error.code !== "EEXIST") throw error;
      }
      const existing = !number && (await lookUp(target) ?? entry);
      if (existing && await conflicts.decide({ folder, existing, incoming: entry, mayReplace: false, signal }) === "skip") return false;
    }
  }

  async function act(control) {
    const folder = picker.chosen();
    if (folder.join("/") === view.path.join("/")) throw new Error("Choose a folder other than the current one.");
    if (sources.some((source) => isWithin(folder, source))) throw new Error("A folder cannot be moved into itself.");
    const found = await lookUp(folder, { follow: true });
    if (!found) throw new Error(`The folder ${shownPath(folder)} does not exist. Create it first, or choose another.`);
    if (found.type !== "directory") throw new Error(`${shownPath(folder)} is not a folder.`);
    await run(control, (entry) => moveOne(entry, folder, control.stopped));
  }

  const isMoved = await question({ title: `Move ${subject(entries)}`, verb: "Move here", signal: view.signal, act }, picker.node);
  closed.abort();
  return isMoved;
}
