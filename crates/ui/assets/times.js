// --- Choices of the reader, and times in the zone that they chose.

// The values of each choice. The first one is the usual.
const CHOICES = { theme: ["system", "light", "dark"], zone: ["here", "UTC"] };
const chosen = (choice) => memory[choice] ?? CHOICES[choice][0];

function showTheme() {
  document.documentElement.dataset.theme = chosen("theme");
}
showTheme();

function choose(choice) {
  const values = CHOICES[choice];
  memory[choice] = values[(values.indexOf(chosen(choice)) + 1) % values.length];
  showTheme();
  showTimes(document);
}

// How far the node's clock is ahead of the browser's. Less than two seconds may be the delay of the answer.
let aheadMs = 0;
const now = () => Date.now() + aheadMs;

function readClock(answer) {
  const ahead = Date.parse(answer.headers.get("Date")) - Date.now();
  aheadMs = Math.abs(ahead) > 2_000 ? ahead : 0;
}

function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

const twoDigits = (number) => String(number).padStart(2, "0");

// As `counted` in `parts/time.rs`.
function duration(ms) {
  const seconds = Math.max(0, Math.floor(ms / 1_000));
  const [minutes, hours, days] = [60, 3_600, 86_400].map((unit) => Math.floor(seconds / unit));
  if (!minutes) return `${seconds} s`;
  if (!hours) return `${minutes}m ${twoDigits(seconds % 60)}s`;
  if (!days) return `${hours}h ${twoDigits(minutes % 60)}m`;
  return `${days}d ${hours % 24}h`;
}

// Such as `2026-12-18 02:14:07`.
function written(moment, zone = chosen("zone")) {
  const aheadMinutes = zone === "UTC" ? 0 : -moment.getTimezoneOffset();
  return new Date(+moment + aheadMinutes * 60_000).toISOString().slice(0, 19).replace("T", " ");
}

const timeOfDay = (moment) => written(moment).slice(11);

// The browser's zone at a moment, such as `UTC+5:30`.
function zoneAt(moment) {
  const ahead = -moment.getTimezoneOffset();
  const [hours, minutes] = [Math.floor(Math.abs(ahead) / 60), Math.abs(ahead) % 60];
  return ahead ? `UTC${ahead < 0 ? "−" : "+"}${hours}${minutes ? `:${twoDigits(minutes)}` : ""}` : "UTC";
}

function showTimes(root) {
  const today = written(new Date(now())).slice(0, 10);
  for (const element of root.querySelectorAll("time[datetime], [data-at]")) {
    const moment = new Date(element.dataset.at ?? element.dateTime);
    const text = written(moment);
    if (element.dataset.at) setText(element, text.slice(11));
    else if (!count(element)) setText(element, text.startsWith(today) ? text.slice(11) : text.slice(0, 16));
    const both = [`${written(moment, "here")} ${zoneAt(moment)}`, `${written(moment, "UTC")} UTC`];
    element.setAttribute("title", both.join("\n"));
  }
  const names = {
    zone: chosen("zone") === "UTC" ? "UTC" : zoneAt(new Date()),
    theme: `Theme: ${chosen("theme")}`,
  };
  for (const button of root.querySelectorAll("[data-choice]")) setText(button, names[button.dataset.choice]);
}

// Shows the time since or until a moment, if the element counts one.
function count(element) {
  const { since, until } = element.dataset;
  if (since) setText(element, duration(now() - new Date(since)));
  if (until) setText(element, duration(new Date(until) - now()));
  return since ?? until;
}

setInterval(() => document.querySelectorAll("time.count").forEach(count), 1_000);
