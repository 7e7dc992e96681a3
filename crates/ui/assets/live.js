// The script of all pages. This part loads pages, and keeps the open one current.
"use strict";

// A storage of the browser. If the browser denies access, the values last as long as the page.
function stored(place) {
  try {
    return window[place];
  } catch {
    return {};
  }
}
const memory = stored("localStorage"); // the token, and the choices of the reader
const places = stored("sessionStorage"); // how far the reader had scrolled on the pages of this tab
const ownToken = () => places.token ?? memory.token;

const byId = (id) => document.getElementById(id);
const content = () => byId("main");
const scriptOf = (page) => page.querySelector("script").getAttribute("src");
const isTyping = () => Boolean(document.activeElement?.matches("input, select, textarea, dialog *"));

// Shows the node that the user asked for a page. The node runs no program for an address alone, because a
// link on another site may have it.
const ASKED = { "X-Capstan-Page": "asked" };

// Calls the node with the user's token. The browser adds the cookies of a proxy in front.
function call(path, { token = ownToken(), headers, ...options } = {}) {
  const own = { "X-Capstan-Page": "shown", ...(token && { Authorization: `Bearer ${token}` }) };
  return fetch(path, { cache: "no-store", ...options, headers: { ...own, ...headers } });
}

// The error in an answer, in the words of the node.
async function messageOf(answer) {
  const text = await answer.text();
  try {
    return JSON.parse(text).message ?? text;
  } catch {
    return text || `The node responded with status ${answer.status}.`;
  }
}

// --- Pages. A link changes the page in place, because the browser would load it without the token.

let shown = location.pathname + location.search; // the address of the page
let loading = new AbortController();
let entry = history.state?.entry ?? Date.now(); // names the page in the history of the tab
history.scrollRestoration = "manual";
history.replaceState({ entry }, "");

async function visit(path, headers) {
  const address = new URL(path, location.href);
  loading.abort();
  const own = (loading = new AbortController());
  document.documentElement.classList.add("busy");
  try {
    const answer = await call(address, { headers: { Accept: "text/html", ...headers }, signal: own.signal });
    const page = new DOMParser().parseFromString(await answer.text(), "text/html");
    const isPage = Boolean(page.getElementById("main"));
    const isRefused = answer.status === 401 || (isPage && isFrame(page));
    if (isRefused) askToSignIn(ownToken() && SESSION_ENDED, address);
    else if (!isPage) showLost(`The node responded with status ${answer.status}.`, address);
    else showPage(page, answer.redirected ? new URL(answer.url) : address);
  } catch (error) {
    if (!own.signal.aborted) showLost(error, address);
  } finally {
    if (loading === own) document.documentElement.classList.remove("busy");
  }
}

// A frame is the first answer of a node that needs a token: a document without a page.
const isFrame = (page) => "frame" in page.getElementById("main").dataset;

function showPage(page, address) {
  // After an upgrade, the new page needs the new script.
  if (!isFrame(document) && scriptOf(page) !== scriptOf(document)) return location.assign(address);
  const isNew = address.href !== location.href;
  const isOther = address.pathname !== shown.split("?")[0];
  if (isNew) {
    keepPlace();
    entry = Date.now();
    history.pushState({ entry }, "", address);
  }
  shown = location.pathname + location.search;
  waiting.length = 0;
  showTimes(page);
  document.title = page.title;
  update(() => morph(document.body, page.body));
  closeMenus();
  if (isOther) content().focus({ preventScroll: true });
  if (!isNew) returnToPlace();
  else if (address.hash) byId(address.hash.slice(1))?.scrollIntoView();
  else if (isOther) scrollTo(0, 0);
  follow();
}

function keepPlace() {
  places[entry] = scrollY;
}

function returnToPlace() {
  scrollTo(0, places[entry] ?? scrollY);
  delete places[entry];
}

// --- The stream with the changes of this page. The script closes it while the page is hidden.

const PAUSE_MS_MIN = 250;
const PAUSE_MS_MAX = 8_000;
const SILENCE_MS_MAX = 30_000; // three heartbeats

let stream = new AbortController();
let isConnected = false;
let newsAt = new Date(); // when the page was last known to be current

async function follow() {
  stream.abort();
  const { signal } = (stream = new AbortController());
  let pause = PAUSE_MS_MIN;
  // Errors and frames have no version, because they do not change.
  if (!content().dataset.version) setText(byId("live"), "");
  while (!signal.aborted && !document.hidden && content().dataset.version) {
    // Closes a connection without heartbeats, such as one to a machine without power.
    const silent = new AbortController();
    let silence;
    const listen = () => {
      clearTimeout(silence);
      silence = setTimeout(() => silent.abort(new TypeError()), SILENCE_MS_MAX);
    };
    try {
      const asked = new URLSearchParams({ page: shown, version: content().dataset.version });
      const headers = content().querySelector("#plan") ? ASKED : {};
      listen();
      const either = AbortSignal.any([signal, silent.signal]);
      const answer = await call(`/ui/live?${asked}`, { headers, signal: either });
      if (answer.status === 401) {
        showLive(false);
        return askToSignIn(SESSION_ENDED);
      }
      if (!answer.ok) throw new Error(await messageOf(answer));
      readClock(answer);
      byId("lost").hidden = true;
      showLive(true);
      for await (const line of linesOf(answer.body, listen)) {
        if (signal.aborted) return;
        showLive(true);
        if (line) apply(JSON.parse(line));
        pause = PAUSE_MS_MIN;
      }
    } catch (error) {
      if (signal.aborted) return;
      showLive(false);
      // A single broken connection is no problem yet.
      if (silent.signal.aborted || pause > PAUSE_MS_MIN) showLost(silent.signal.reason ?? error);
    } finally {
      clearTimeout(silence);
    }
    await new Promise((done) => setTimeout(done, pause * (0.5 + Math.random())));
    pause = Math.min(2 * pause, PAUSE_MS_MAX);
  }
}

// Calls `listen` whenever data arrive.
async function* linesOf(body, listen) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    listen();
    if (done) return;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    yield* lines;
  }
}

// Shows "live", or the time of the state on the page.
function showLive(isNews) {
  isConnected = isNews;
  const isLive = isNews && !byId("leaderless");
  if (isLive) newsAt = new Date();
  const live = byId("live");
  live.className = isLive ? "good" : "again";
  setText(live, isLive ? "live" : `state of ${timeOfDay(newsAt)}`);
}

// Shows that calls fail, with links to the same page on other nodes.
function showLost(error, address = shown) {
  const lost = byId("lost");
  const usual = lost.querySelector("[data-usual]");
  // Browsers report an unreachable node as a TypeError.
  setText(usual, error instanceof TypeError ? usual.dataset.usual : (error.message ?? error));
  const { pathname, search } = new URL(address, location.href);
  for (const link of lost.querySelectorAll("[data-node]")) link.href = link.dataset.node + pathname + search;
  lost.hidden = false;
}

// --- The start.

document.addEventListener("DOMContentLoaded", async () => {
  document.addEventListener("visibilitychange", () => (document.hidden ? stream.abort() : follow()));
  addEventListener("pagehide", keepPlace);
  addEventListener("popstate", (event) => {
    if (location.pathname + location.search === shown) return;
    keepPlace();
    entry = event.state?.entry;
    visit(location.href);
  });

  showTimes(document);
  outputs().forEach(showEnd);
  if (places.sso && location.pathname === "/ui/" && /[?&]state=/.test(location.search)) return finishSso();
  const code = /^#code=(.+)/.exec(location.hash)?.[1];
  if (code) {
    history.replaceState({ entry }, "", shown);
    // A signed-in user sees the page even if the code is invalid.
    const isStranger = isFrame(document) && !ownToken();
    await useCode(code).catch((error) => (isStranger ? askToSignIn : say)(error.message));
  }
  if (!isFrame(document)) {
    returnToPlace();
    follow();
  } else if (ownToken()) {
    visit(location.href);
  } else if (!code) {
    askToSignIn();
  }
});
