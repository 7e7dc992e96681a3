// --- Lists whose rows stay in place. The address of such a page names its first row, so new rows do not move
// the others. The page has this address in `data-address`.

function keepAddress() {
  const address = content().querySelector("[data-address]")?.dataset.address;
  if (!address || address === shown) return false;
  history.replaceState(history.state, "", address);
  shown = address;
  return true;
}

// This runs before the stream of the page starts. Each later version of the page may have another address.
document.addEventListener("readystatechange", () => {
  if (document.readyState !== "interactive") return;
  keepAddress();
  const versions = new MutationObserver(() => keepAddress() && follow());
  versions.observe(content(), { attributeFilter: ["data-version"] });
});
