// --- Buttons: calls with their questions, copies, dialogs and links.

// The body of a call. `typed` has the values of its fields. That of a field without a name is the whole body.
function bodyOf(action, typed) {
  if ("" in typed) return typed[""];
  const hasBody = action.body || Object.keys(typed).length;
  return hasBody ? JSON.stringify({ ...JSON.parse(action.body ?? "{}"), ...typed }) : undefined;
}

// Makes the call of a button.
async function act(action, typed = {}) {
  const body = bodyOf(action, typed);
  // A repeated call keeps its key, so it takes effect only once.
  if (!action.callId || body !== action.sent) {
    action.callId = crypto.getRandomValues(new Uint32Array(4)).join("-");
    action.sent = body;
  }
  const headers = { "Content-Type": "application/json", "Idempotency-Key": action.callId };
  if (action.seen) headers[action.seen === "*" ? "If-None-Match" : "If-Match"] = action.seen;
  const answer = await call(action.path, { method: action.method, body, headers }).catch(() => {
    throw new Error("No response arrived, so the outcome is unknown. Check the page before you try again.");
  });
  if (!answer.ok) throw new Error(await messageOf(answer));
  const text = await answer.text();
  const { label, shows } = action;
  if (shows !== undefined) showAnswer(label, shows ? JSON.parse(text)[shows] : text);
  if (action.then) visit(action.then.replace("{id}", () => encodeURIComponent(JSON.parse(text).id)));
  else if (!isConnected) visit(location.href);
}

let asked; // the action whose question is open
const working = new WeakSet(); // the buttons whose calls are not answered yet

function press(button) {
  if (working.has(button)) return;
  const action = { ...button.dataset, label: button.textContent };
  button.parentElement.querySelector("[data-own]")?.remove();
  if (action.ask || action.fields) return ask(action);
  working.add(button);
  const fail = (error) => {
    const failure = document.createElement("small");
    failure.className = "failure";
    failure.setAttribute("role", "alert");
    failure.dataset.own = "";
    failure.textContent = error.message;
    button.after(failure);
  };
  act(action)
    .catch(fail)
    .finally(() => working.delete(button));
}

function ask(action) {
  asked = action;
  byId("ask-text").textContent = action.ask ?? action.label;
  byId("ask-yes").textContent = action.label;
  byId("ask-failure").textContent = "";
  const fields = JSON.parse(action.fields ?? "[]").map(({ name, label, value, number }) => {
    const field = document.createElement("label");
    const input = document.createElement(name ? "input" : "textarea");
    Object.assign(input, { name, value, autocomplete: "off" });
    if (number) input.type = "number";
    field.append(label, input);
    return field;
  });
  byId("ask-fields").replaceChildren(...fields);
  byId("ask").showModal();
}

// The dialog stays open with what the user typed until the call has succeeded.
async function sendAsked() {
  const typed = {};
  for (const { name, value, type } of byId("ask-fields").querySelectorAll("input, textarea")) {
    if (value || !name) typed[name] = type === "number" ? Number(value) : value;
  }
  await during("ask", () => act(asked, typed));
}

// Does the work of a dialog. Then closes the dialog, or shows the error beside its button.
async function during(id, work) {
  const [dialog, failure] = [byId(id), byId(`${id}-failure`)];
  const button = dialog.querySelector("[value=yes]");
  button.disabled = true;
  failure.textContent = "";
  try {
    await work();
    dialog.close();
  } catch (error) {
    failure.textContent = error.message;
  } finally {
    button.disabled = false;
    // A disabled button loses the focus.
    if (dialog.open && !dialog.contains(document.activeElement)) button.focus();
  }
}

function showAnswer(name, text) {
  byId("answer-name").textContent = name;
  byId("answer-text").textContent = text;
  byId("answer-copy").dataset.copy = text;
  byId("answer").showModal();
}

// Browsers have a clipboard only on pages with TLS, and on those of their own machine.
async function copy(text) {
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    const focused = document.activeElement;
    const field = document.createElement("textarea");
    field.className = "outside";
    field.value = text;
    (document.querySelector("dialog[open]") ?? document.body).append(field);
    field.select();
    document.execCommand("copy");
    field.remove();
    focused.focus({ preventScroll: true });
  }
  say("Copied");
}

let saying;

function say(text) {
  byId("said").textContent = text;
  byId("said").togglePopover(true);
  clearTimeout(saying);
  saying = setTimeout(() => byId("said").togglePopover(false), 2_000);
}

function closeMenus(except) {
  for (const menu of document.querySelectorAll("details.menu[open]")) {
    if (!menu.contains(except)) menu.open = false;
  }
}

document.addEventListener("click", (event) => {
  closeMenus(event.target);
  const link = event.target.closest("a[href]");
  if (link) return followLink(event, link);
  const button = event.target.closest("button");
  if (!button) return;
  const { method, copy: text, choice, dialog } = button.dataset;
  if (method) press(button);
  else if (text !== undefined) copy(text);
  else if ("copyLink" in button.dataset) copy(location.href);
  else if ("copyLines" in button.dataset) copy(linesOfOutput(button));
  else if (choice) choose(choice);
  else if (dialog) byId(dialog).showModal();
  else if ("signIn" in button.dataset) askToSignIn();
  else if ("issuer" in button.dataset) startSso(button.dataset.issuer);
  else if ("signOut" in button.dataset) signOut();
});

function followLink(event, link) {
  const address = new URL(link.getAttribute("href"), location.href);
  const isPlain = !(event.button || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey);
  if (!isPlain || link.hasAttribute("target") || address.origin !== location.origin) return;
  const isPage = address.pathname.startsWith("/ui/");
  const isInPage = address.hash && address.pathname + address.search === shown;
  if (isInPage || (!isPage && !ownToken())) return;
  event.preventDefault();
  if (isPage) visit(address, ASKED);
  else if (link.hasAttribute("download")) download(address).catch(showLost);
  else showText(address);
}

// Saves a file that the browser cannot fetch itself, because only this tab has the token.
async function download(address) {
  const response = await call(address);
  if (!response.ok) throw new Error(await messageOf(response));
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob([await response.blob()], { type: "application/octet-stream" }));
  link.download = response.headers.get("Content-Disposition")?.match(/filename="(.*?)"/)?.[1] ?? "";
  link.click();
  URL.revokeObjectURL(link.href);
}

// Shows the answer of a call, such as a whole output, always as plain text: HTML would run with the rights
// of this page.
async function showText(address) {
  try {
    const answer = await call(address);
    if (!answer.ok) throw new Error(await messageOf(answer));
    const text = new Blob([await answer.text()], { type: "text/plain;charset=utf-8" });
    location.assign(URL.createObjectURL(text));
  } catch (error) {
    showLost(error);
  }
}

document.addEventListener("submit", (event) => {
  const form = event.target;
  const dialog = form.closest("dialog")?.id;
  if (dialog && event.submitter?.value !== "yes") return;
  event.preventDefault();
  if (dialog === "ask") sendAsked();
  else if (dialog === "sign-in") during("sign-in", signIn);
  else {
    const address = new URL(form.getAttribute("action") ?? "", location.href);
    const values = [...new FormData(form, event.submitter)].filter(([, value]) => value);
    address.search = new URLSearchParams(values);
    visit(address, ASKED);
    // The field of the header stays when the page changes.
    if (form.closest("header")) form.reset();
  }
});
