// --- Cards of the page Now that the reader has dismissed. `data-card` has the keys of a card's failures, and
// the browser stores when it last saw each dismissed key.

const DISMISSED_MAX = 500;
// A key that begins with ~ names a problem that lasts. It may be a new one after the page has not had it for a
// minute, or after an hour in which nobody looked.
const ABSENT_MS_MAX = 60_000;
const UNSEEN_MS_MAX = 3_600_000;

const cards = () => [...content().querySelectorAll("[data-card]")];
const keysOf = (card) => card.dataset.card.split(" ");

function readDismissed() {
  try {
    return new Map(JSON.parse(memory.dismissed));
  } catch {
    return new Map();
  }
}

// Hides the dismissed cards and corrects the count, after `change` has changed the keys.
function showDismissed(change) {
  if (!content().querySelector("#day") || document.hidden) return;
  const dismissed = readDismissed();
  change?.(dismissed);
  const present = new Set(cards().flatMap(keysOf));
  for (const [key, seenAt] of dismissed) {
    const ageMax = present.has(key) ? UNSEEN_MS_MAX : ABSENT_MS_MAX;
    if (key[0] === "~" && Date.now() - seenAt > ageMax) dismissed.delete(key);
    else if (present.has(key)) dismissed.set(key, Date.now());
  }
  memory.dismissed = JSON.stringify([...dismissed].sort((a, b) => b[1] - a[1]).slice(0, DISMISSED_MAX));

  const heading = content().querySelector("[data-total]");
  if (!heading) return;
  for (const card of cards()) card.hidden = keysOf(card).every((key) => dismissed.has(key));
  const hidden = cards().filter((card) => card.hidden).length;
  const left = heading.dataset.total - hidden;
  setText(heading, left ? "Needs attention" : "Nothing new needs attention.");
  document.title = `${left ? `(${left}) ` : ""}Now · Capstan`;
  const restore = content().querySelector("[data-restore]");
  restore.hidden = !hidden;
  setText(restore, `Show ${hidden} dismissed`);
}

// Both buttons disappear when they are pressed, so the focus moves on.
document.addEventListener("click", ({ target }) => {
  if (target.matches("[data-dismiss]")) {
    const place = rows().indexOf(target.closest(ROWS));
    const keys = keysOf(target.closest("[data-card]"));
    showDismissed((dismissed) => keys.forEach((key) => dismissed.set(key, Date.now())));
    const notices = rows().filter((row) => row.matches(".problem"));
    if (notices.length) focusRow(notices[place] ?? notices.at(-1));
    else content().querySelector("[data-restore]").focus();
  } else if (target.matches("[data-restore]")) {
    const hidden = cards().filter((card) => card.hidden);
    showDismissed((dismissed) => hidden.flatMap(keysOf).forEach((key) => dismissed.delete(key)));
    focusRow(hidden[0]);
  }
});

for (const event of ["DOMContentLoaded", "visibilitychange"]) document.addEventListener(event, () => showDismissed());
setInterval(() => content() && showDismissed(), 10_000);
