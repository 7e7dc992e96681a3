// --- Changes of the page. They touch only what differs, so focus, selections and scrolling stay.

// The steps that the server sends, by their names.
const steps = {
  title: (title) => {
    document.title = `${title} · Capstan`;
  },
  all: (html) => morphChildren(content(), parsed(html)),
  set: (id, html) => byId(id) && morph(byId(id), parsed(html).firstElementChild),
  add: (id, html) => byId(id)?.append(parsed(html)),
  cut: (id) => byId(id)?.remove(),
  version: (version) => {
    content().dataset.version = version;
  },
  state: ({ script, html }) => {
    // Loads the script of an upgraded node, at most once a minute: a proxy may lead to nodes of two versions.
    const isOld = script !== scriptOf(document) && performance.now() > 60_000;
    if (isOld && !isTyping()) return location.reload();
    for (const part of [...parsed(html).children]) morph(byId(part.id), part);
    showLive(isConnected);
  },
};

const waiting = []; // steps that the page has not applied yet

// Applies a step, or a list of steps.
function apply(line) {
  waiting.push(...(Array.isArray(line[0]) ? line : [line]));
  makeSteps();
}

function makeSteps() {
  update(() => {
    while (waiting.length && !takesField(...waiting[0])) {
      const [name, ...values] = waiting.shift();
      steps[name]?.(...values);
    }
  });
}

// Whether a step would remove the field in which the reader types. It waits until the focus has left it.
function takesField(name, ...values) {
  const field = document.activeElement;
  if (!field?.matches("main :is(input, select, textarea)")) return false;
  const changed = { all: content(), set: byId(values[0]), cut: byId(values[0]) }[name];
  if (!changed?.contains(field)) return false;
  return name === "cut" || !field.id || !parsed(values.at(-1)).getElementById(field.id);
}

document.addEventListener("focusout", () => waiting.length && setTimeout(makeSteps));

function parsed(html) {
  const template = document.createElement("template");
  template.innerHTML = html;
  showTimes(template.content);
  return template.content;
}

// Whether only the script changes an element, such as a dialog. Every document has the same ones.
const isOwn = (node) => node?.dataset?.own !== undefined;

// Turns an element into another one with the same id and name.
function morph(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element)) {
    old.data = fresh.data;
    return;
  }
  // An open menu stays open, and the focused field keeps its text.
  const isFilled = old === document.activeElement && old.matches("input, select, textarea");
  const isTheirs = (name) => (name === "open" && old.matches("details")) || (name === "value" && isFilled);
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name) && !isTheirs(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) === value || isTheirs(name)) continue;
    old.setAttribute(name, value);
    if (name === "value") old.value = value;
  }
  // After a click, these no longer follow their attributes.
  if (old.type === "checkbox") old.checked = fresh.checked;
  if (old.matches("option")) old.selected = fresh.defaultSelected;
  morphChildren(old, fresh);
}

function morphChildren(old, fresh) {
  const wanted = new Set(Array.from(fresh.children, (child) => child.id));
  for (const child of [...old.children]) {
    if (child.id && !wanted.has(child.id) && !isOwn(child)) child.remove();
  }
  const after = (node) => {
    while (isOwn(node)) node = node.nextSibling;
    return node;
  };
  let at = after(old.firstChild);
  for (const child of [...fresh.childNodes]) {
    if (isOwn(child)) continue;
    const known = child.id ? byId(child.id) : null;
    if (known && known !== at && known.parentNode === old) {
      old.insertBefore(known, at);
      at = known;
    }
    if (at && at.nodeName === child.nodeName && at.id === child.id) {
      const next = after(at.nextSibling);
      morph(at, child);
      at = next;
    } else {
      old.insertBefore(child, at);
    }
  }
  while (at) {
    const next = after(at.nextSibling);
    at.remove();
    at = next;
  }
}

// --- Outputs. If the end of one is visible, it scrolls to new lines. Otherwise its lines stay in place.

const outputs = () => [...document.querySelectorAll("[data-output]")];

// The matches of a search are read from the first one.
function showEnd(output) {
  if (!output.id.startsWith("found-")) output.scrollTop = output.scrollHeight;
}

function update(change) {
  const isRead = ({ scrollHeight, scrollTop, clientHeight }) => scrollHeight - scrollTop - clientHeight > 8;
  const read = new Set(outputs().filter(isRead));
  change();
  showDismissed();
  for (const output of outputs()) {
    filterLines(output);
    if (!read.has(output)) showEnd(output);
  }
}

function filterLines(output) {
  const wanted = output.parentElement.querySelector("[data-filter]")?.value.toLowerCase() ?? "";
  for (const line of output.children) line.hidden = !line.textContent.toLowerCase().includes(wanted);
}

document.addEventListener("input", ({ target }) => {
  if ("filter" in target.dataset) filterLines(target.closest(".output").querySelector("[data-output]"));
});

// The lines that the filter lets through, without their times.
function linesOfOutput(button) {
  const lines = button.closest(".output").querySelectorAll("[data-output] > :not([hidden])");
  return Array.from(lines, (line) => line.lastElementChild.textContent).join("\n");
}
