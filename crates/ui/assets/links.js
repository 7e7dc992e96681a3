// --- A reader with only scoped roles may not open the pages of the cluster, and has no link to them in the header. The
// names of machines and specs are then plain text.

const OF_CLUSTER = ["/ui/cluster", "/ui/nodes/", "/ui/specs"].map((path) => `main a[href^="${path}"]`).join();

new MutationObserver(() => {
  if (document.querySelector('body > header a[href="/ui/cluster"]')) return;
  for (const link of document.querySelectorAll(OF_CLUSTER)) link.removeAttribute("href");
}).observe(document, { childList: true, subtree: true });
