// Turns dropped or chosen files into upload items: `{path, file}` for a file, `{path}` for an empty folder, and
// `{path, error}` for something that cannot be read. `path` is relative text, such as "photos/2026/a.jpg".

export const chosenItems = (input) => [...input.files].map((file) => ({ file, path: file.webkitRelativePath || file.name }));

async function* itemsBelow(entry, path) {
  try {
    if (entry.isFile) return yield { path, file: await new Promise(entry.file.bind(entry)) };
    const reader = entry.createReader();
    let isEmpty = true;
    for (let batch; (batch = await new Promise(reader.readEntries.bind(reader))).length; isEmpty = false) {
      for (const child of batch) yield* itemsBelow(child, `${path}/${child.name}`);
    }
    if (isEmpty) yield { path };
  } catch (error) {
    yield { path, error: new Error(`the browser cannot read it (${error.name})`) };
  }
}

async function droppedItems(transfer) {
  // The browser empties `transfer` when the event handler returns, so read it before the first await.
  const roots = [...transfer.items].filter(({ kind }) => kind === "file").map((item) => [item.webkitGetAsEntry(), item.getAsFile()]);
  const items = [];
  for (const [entry, file] of roots) {
    if (entry) for await (const item of itemsBelow(entry, entry.name)) items.push(item);
    else if (file) items.push({ file, path: file.name });
  }
  return items;
}

/** Passes the items dropped anywhere on the page to `onDrop`, and shows `overlay` during a drag, until `signal` aborts. */
export function acceptDrops(overlay, onDrop, signal) {
  const on = (type, listener) => document.addEventListener(type, (event) => {
    if (!event.dataTransfer.types.includes("Files")) return;
    event.preventDefault();
    overlay.hidden = type === "drop" || (type === "dragleave" && !event.relatedTarget);
    listener?.(event);
  }, { signal });
  on("dragover");
  on("dragleave");
  on("drop", async (event) => onDrop(await droppedItems(event.dataTransfer)));
  signal.addEventListener("abort", () => { overlay.hidden = true; });
}
