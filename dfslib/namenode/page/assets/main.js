// The part of the address behind # says what is shown: #/folder/folder, or #cluster.

import { beginCluster } from "./cluster.js";
import { begin, showFolder } from "./files.js";
import { split } from "./names.js";
import { beginUploads } from "./uploads.js";

const $ = (id) => document.getElementById(id);

function show() {
  for (const dialog of document.querySelectorAll("dialog[open]:not(#login, #first-token)")) dialog.close();
  const place = location.hash.slice(1);
  const isCluster = place === "cluster";
  $("files").hidden = isCluster;
  $("cluster").hidden = !isCluster;
  $(isCluster ? "to-cluster" : "to-files").setAttribute("aria-current", "page");
  $(isCluster ? "to-files" : "to-cluster").removeAttribute("aria-current");
  if (isCluster) document.title = "Cluster – DFS";
  else showFolder(split(place));
  beginCluster();
}

begin();
beginUploads();
addEventListener("hashchange", show);
document.addEventListener("visibilitychange", beginCluster);
show();
