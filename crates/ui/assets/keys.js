// --- Keys. `data-key` says which link, button or field a key stands for. No key changes anything at once.

const ROWS = '[id$="-rows"]:not([data-output]) > *, .problem';
const isReachable = (row) => row.querySelector("a, button") && !row.closest("[hidden]");
const rows = () => [...content().querySelectorAll(ROWS)].filter(isReachable);
const isFocused = (row) => row.contains(document.activeElement);
const focusRow = (row) => row?.querySelector("a, button").focus();

const MOVES = {
  j: () => focusRow(rows()[rows().findIndex(isFocused) + 1]),
  k: () => focusRow(rows()[rows().findIndex(isFocused) - 1]),
  e: () => {
    const all = rows();
    const isFailed = (row) => row.querySelector(".icon")?.classList.contains("bad");
    focusRow([...all.slice(all.findIndex(isFocused) + 1), ...all].find(isFailed));
  },
  x: () => document.activeElement?.closest(ROWS)?.querySelector("[data-dismiss]")?.click(),
  u: () => {
    const section = document.querySelector("header nav > a[aria-current]")?.getAttribute("href");
    visit(section && section !== shown ? section : "/ui/");
  },
};

let first = ""; // the first key of two

document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") closeMenus();
  if (isTyping() || event.ctrlKey || event.metaKey || event.altKey) return;
  const keys = first + event.key;
  first = keys === "g" ? "g " : "";
  const row = document.activeElement?.closest(ROWS);
  const selector = `[data-key=${JSON.stringify(keys)}]:not([hidden] *)`;
  const target = [row, content(), document].map((part) => part?.querySelector(selector)).find(Boolean);
  if (MOVES[keys]) MOVES[keys]();
  else if (target?.matches("input")) target.focus();
  else if (target) target.click();
  else return;
  event.preventDefault();
});
