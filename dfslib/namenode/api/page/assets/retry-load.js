// Reloads the page if a script or style sheet fails to load. Chromium aborts requests whenever a network interface
// changes, for example when a container starts. This is no module, so that it runs before the others are requested.

addEventListener("error", ({ target }) => {
  const RETRY_EVERY_MS = 10_000; // a second failure within this time is left to the user
  if (!target.matches?.("script, link[rel=stylesheet]") || Date.now() - history.state?.retriedAt < RETRY_EVERY_MS) return;
  history.replaceState({ ...history.state, retriedAt: Date.now() }, "");
  setTimeout(() => location.reload(), 1000);
}, { capture: true });
