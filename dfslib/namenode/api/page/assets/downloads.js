// Starts downloads. The browser streams them to disk, so they can have any size.

import { say } from "./dialogs.js";
import { element } from "./elements.js";
import { lookUp } from "./folder.js";
import { address, counted } from "./names.js";
import { isUploading } from "./uploads.js";

const DOWNLOADS_MAX = 100; // each is a download of its own in the browser
const SPACING_MS = 200; // browsers drop downloads that start in a burst
const FRAME_LIFETIME_MS = 120_000; // a download no longer needs its frame once the response has begun

async function start(path, isOnlyOne) {
  const entry = await lookUp(path, { follow: true });
  if (!entry) throw new Error("it no longer exists");
  if (entry.type !== "file" && entry.type !== "directory") throw new Error("it is a special file without content");
  const url = address(path, entry.type === "directory" ? "archive=tar" : "download=true");
  if (isOnlyOne && !isUploading()) return element("a", { href: url }).click();
  // Following a link cancels the previous link's request and asks whether to abandon the uploads. A frame does neither.
  const frame = element("iframe", { src: url, hidden: true });
  frame.onload = () => say(`Cannot download “${entry.label}”. Choose Open in its details to see why.`); // only an error page loads
  document.body.append(frame);
  setTimeout(() => frame.remove(), FRAME_LIFETIME_MS);
  await new Promise((resolve) => setTimeout(resolve, SPACING_MS));
}

/** Downloads entries of `folder`, or the whole folder if `entries` is null. Folders arrive as tar archives. */
export async function download(folder, entries) {
  if (entries?.length > DOWNLOADS_MAX) {
    return say(`Select at most ${DOWNLOADS_MAX} items, or download the whole folder as one archive.`);
  }
  const isOnlyOne = !entries || entries.length === 1;
  if (!isOnlyOne) say(`Starting ${counted(entries.length, "download")}. Allow multiple downloads if the browser asks.`);
  for (const entry of entries ?? [null]) {
    try {
      await start(entry ? [...folder, entry.id] : folder, isOnlyOne);
    } catch (error) {
      say(`Cannot download ${entry ? `“${entry.label}”` : "this folder"}: ${error.message}.`);
    }
  }
}
