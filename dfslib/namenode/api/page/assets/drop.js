// The form of a drop box. It sends each file with one PUT, as `curl -T` does, and needs no login.

import { $, element } from "./elements.js";
import { encode, size } from "./names.js";

const maxBytes = Number($("box").dataset.maxBytes);

/** Resolves to "" once the file is stored, or to the reason why it was not. */
function put(file, bar) {
  if (file.size > maxBytes) return `it is larger than ${size(maxBytes)}`;
  return new Promise((resolve) => {
    const request = new XMLHttpRequest();
    request.open("PUT", `./${encode(file.name)}`);
    request.responseType = "json";
    request.setRequestHeader("Content-Type", "application/octet-stream");
    request.upload.onprogress = ({ loaded, total }) => { if (total) bar.value = loaded / total; };
    request.onload = () => resolve(request.status === 201 ? "" : request.response?.message ?? `the server answered with status ${request.status}`);
    request.onerror = () => resolve("the connection failed, or the link is full or has ended");
    request.send(file);
  });
}

async function send(files) {
  $("send").disabled = true;
  for (const file of files) {
    const bar = element("progress", { ariaLabel: file.name });
    const line = $("sent").appendChild(element("li", {}, element("bdi", {}, file.name), " ", bar));
    const failure = await put(file, bar);
    bar.replaceWith(failure ? element("span", { className: "error" }, `Not sent: ${failure}.`) : element("span", { className: "badge good" }, "Sent"));
    line.scrollIntoView({ block: "nearest" });
  }
  $("send").disabled = false;
}

$("box").onsubmit = (event) => {
  event.preventDefault();
  const files = [...$("chosen").files];
  $("box").reset();
  send(files);
};
addEventListener("dragover", (event) => event.preventDefault());
addEventListener("drop", (event) => {
  event.preventDefault();
  $("chosen").files = event.dataTransfer.files;
});
addEventListener("beforeunload", (event) => { if ($("send").disabled) event.preventDefault(); });
$("about").textContent = `This link accepts up to ${size(maxBytes)} in all. It does not show what you or others have sent.`;
$("send").disabled = false;
