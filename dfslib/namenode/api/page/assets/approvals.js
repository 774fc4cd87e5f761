// The servers that wait to be approved, for the cluster view and for the login form of a new cluster.

import { question } from "./dialogs.js";
import { button, element } from "./elements.js";
import { ask } from "./requests.js";
import { table } from "./widgets.js";

/** Returns a table of them, or null if there are none. `options`: of the requests. Calls `approved` after an approval. */
export async function waitingServers(options, approved) {
  const waiting = (await ask("GET", "cluster/nodes", options)).nodes.filter((node) => node.asks);
  const approve = (node) => question({
    title: `Approve ${node.id.slice(0, 8)}?`,
    verb: "Approve",
    act: () => ask("POST", `cluster/approve?node=${encodeURIComponent(node.id)}`, options).then(approved),
  }, element("p", {}, `The server at ${node.url} will be able to read all stored data. Check that ${node.id.slice(0, 8)} is the id in your server’s log.`));
  const row = (node) => ({
    cells: [element("code", {}, node.id.slice(0, 8)), node.url, button({ id: `approve-${node.id}`, onclick: () => approve(node) }, "Approve")],
  });
  return waiting.length ? table(["Server", "Address", ""], waiting.map(row)) : null;
}
