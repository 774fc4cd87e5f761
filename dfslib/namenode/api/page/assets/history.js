// Finds snapshots and the paths below `.snapshots`.
//
// A source is `{base, label}`: the snapshot that the directory `base` shows as `.snapshots/label`. Snapshots of
// different directories can share a name, so requests that change something always use NAME@ID. The label @ID stands
// for a version that was kept when something was deleted or replaced.

import { lookUp } from "./folder.js";
import { counted, encode, pathOf, shown, size, urlOf, when } from "./names.js";
import { ask } from "./requests.js";

export const SNAPSHOTS = ".snapshots";
/** Searching the history of a large tree can take minutes. */
export const SEARCH_TIMEOUT_MS = 600_000;
const FIRST_INODE = 1n << 60n;
const END_INODE = 1n << 62n; // the inodes of snapshots lie between these two (model.py)

const inodeOf = (entry) => BigInt(entry?.headers.get("X-DFS-Inode") ?? 0);
const isInSnapshot = (entry) => FIRST_INODE <= inodeOf(entry) && inodeOf(entry) < END_INODE;

/** Returns the encoded NAME@ID of a snapshot. */
export const exactLabel = ({ name, id }) => encode(`${name}@${id}`);

/** Returns whether a source is a kept version. No snapshot's name begins with "@". */
export const isKept = ({ label }) => shown(label).startsWith("@");

/** Returns the snapshots that contain a directory and those of its subdirectories, oldest first. */
export const snapshotsOf = async (path, query, signal) => (await ask("GET", urlOf("snapshots", path, query), { signal })).snapshots;

/** Returns the snapshot that a source refers to. */
export async function identify({ base, label }, signal) {
  const named = (await snapshotsOf(base, "", signal)).filter((one) => label === encode(one.name) || label === exactLabel(one));
  const inode = async (name) => inodeOf(await lookUp([...base, SNAPSHOTS, name], { signal }));
  const wanted = await inode(label);
  for (const one of wanted ? named : []) if (await inode(exactLabel(one)) === wanted) return one;
  throw new Error(`the snapshot “${shown(label)}” no longer exists`);
}

/** Returns where a snapshot shows `path`. A directory that was removed or replaced is reached through an ancestor. */
export async function locate(path, snapshot, signal) {
  for (let depth = path.length; depth >= 0; depth--) {
    const place = path.toSpliced(depth, 0, SNAPSHOTS, exactLabel(snapshot));
    if (isInSnapshot(await lookUp(place, { signal }))) return place;
  }
  throw new Error("the snapshot no longer exists, or does not have this folder");
}

/** Returns the index in `path` of the `.snapshots` that holds snapshots, or -1. A stored entry can have that name too. */
export async function snapshotDepth(path, signal) {
  for (const [depth, name] of path.entries()) {
    if (name === SNAPSHOTS && isInSnapshot(await lookUp(path.slice(0, depth + 1), { signal }))) return depth;
  }
  return -1;
}

/**
 * Converts a version in an answer of `/history` to an entry (see folder.js) with its live `path`, the `place` where it
 * can be read, and its `source`, which is null for the live version.
 */
export function versionOf(body) {
  const [path, place] = [pathOf(body), pathOf(body.attr)];
  const label = body.snapshot && encode(body.snapshot);
  const depth = place.findIndex((name, index) => name === SNAPSHOTS && place[index + 1] === label);
  const { type, size, mtime_ns: mtimeNs } = body.attr;
  return {
    id: place.at(-1), label: shown(path.at(-1) ?? ""), type, size, mtime: mtimeNs / 1e9, path, place,
    source: label && { base: place.slice(0, depth), label },
    removal: body.removal, contents: body.contents, mayBeOlder: body.may_be_older,
    endTime: (body.removal?.time_ns ?? body.snapshot_ns) / 1e9,
  };
}

/** Returns the size of a version: that of a file, or of the files in a folder. */
export function sizeOf({ type, size: bytes, contents }) {
  if (!contents) return type === "file" ? size(bytes) : type;
  return `${contents.partial ? "At least " : ""}${size(contents.bytes)} in ${counted(contents.files, "file")}`;
}

const REASONS = { deleted: "Deleted", replaced: "Replaced", truncated: "Overwritten" };

/** Returns when and how a version stopped being current, or when a snapshot last saw it. */
export const endOf = ({ source, removal, endTime }) => (source ? `${REASONS[removal?.reason] ?? "Last seen"} ${when(endTime)}` : "");

/** Returns who deleted or replaced a version, and from where. */
export function authorOf({ removal }) {
  if (!removal) return "";
  const { uid, mount, address } = removal;
  const token = removal.token_name || removal.token;
  const who = uid === null ? token || "Anonymous" : `uid ${uid}${token && ` (${token})`}`;
  return [removal.user || who, mount && `on ${mount}`, address && `from ${address}`].filter(Boolean).join(" ");
}
