// Keeps the changing part of a page up to date, searches and numbers lines while somebody types, and copies commands.
// Every page works without this script. The agent sends each update as the whole HTML of the element #live.
// A part is one child of that element.
"use strict";

const live = document.getElementById("live");
let source;
let pendingHTML; // the latest HTML, until all of it is shown
let searched = false; // the next update is the result of a search, not a change

// A row is a <details> element with an ID. It gets updates while it is open, and stays open or closed, even if it
// disappears for a while.
const rows = "details[id]";
const isOpen = new Map(); // by ID

// twin returns the element of a new part that stands for the focused one, if there is one: an equal link in the same
// row, or the summary of the same row.
function twin(part) {
  const focused = document.activeElement, rowOf = (element) => element.closest(rows)?.id;
  const same = (element) => element.matches("a") ? element.isEqualNode(focused) : focused.matches("summary");
  return [...part.querySelectorAll(`a, ${rows} > summary`)].find((element) => same(element) && rowOf(element) === rowOf(focused));
}

// busy reports whether somebody uses a part of the page that next would replace: it has the focus, selected text, an
// open <details> element that is not a row, or typed text.
function busy(part, next) {
  const selected = getSelection();
  return part.contains(document.activeElement) && !twin(next) || !selected.isCollapsed && selected.containsNode(part, true) ||
    part.querySelector("details[open]:not([id])") !== null ||
    [...part.querySelectorAll("input, textarea")].some((field) => field.value !== field.defaultValue);
}

// lines returns the innermost text elements of a part, each with its text. It leaves out times, which change by themselves.
function lines(part) {
  const pieces = "tr, li, p, dd, h1, summary";
  return [...part.querySelectorAll(pieces)].filter((piece) => !piece.querySelector(pieces)).map((piece) => {
    const copy = piece.cloneNode(true);
    copy.querySelectorAll("time").forEach((time) => time.remove());
    return [copy.textContent, piece];
  });
}

// mark highlights new lines for a moment. Nothing moves: the colour ends at once for people who do not want animations.
function mark(parts, known) {
  const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)").matches;
  const colour = getComputedStyle(document.documentElement).getPropertyValue("--news");
  for (const [text, piece] of parts.flatMap(lines)) {
    if (!known.has(text)) piece.animate({ backgroundColor: [colour, reducedMotion ? colour : "transparent"] }, 3000);
  }
}

// replace puts new parts in the place of old ones, and keeps the focus where it is.
function replace(change, next) {
  const focused = live.contains(document.activeElement) && twin(next);
  change();
  if (focused) focused.focus({ preventScroll: true });
}

// show replaces the parts of the page that have changed, and leaves those that somebody uses for later.
function show() {
  if (pendingHTML === undefined) return;
  const next = document.createElement("template");
  next.innerHTML = pendingHTML;
  for (const row of live.querySelectorAll(rows)) isOpen.set(row.id, row.open);
  for (const row of next.content.querySelectorAll(rows)) row.open = isOpen.get(row.id) ?? row.open;
  const oldParts = [...live.children], parts = [...next.content.children];
  const known = new Set(lines(live).map(([text]) => text));
  const shown = [];
  let postponed = false;
  if (oldParts.length !== parts.length) {
    postponed = busy(live, next.content);
    if (!postponed) {
      replace(() => live.replaceChildren(...parts), next.content);
      shown.push(...parts);
    }
  } else {
    parts.forEach((part, i) => {
      if (oldParts[i].isEqualNode(part)) return;
      if (busy(oldParts[i], part)) {
        postponed = true;
        return;
      }
      replace(() => oldParts[i].replaceWith(part), part);
      shown.push(part);
    });
  }
  if (!searched) mark(shown, known);
  if (!postponed) pendingHTML = undefined;
}

const stale = document.getElementById("stale");
const retryPause = 2000;
const maxSilence = 75000; // the agent sends something at least every 30 s, unless it is very busy
let retry; // the timer of the next try
let lastContact = new Date(); // when the page was last known to be up to date

// lost makes the page grey, and says since when.
function lost(since) {
  if (!stale.hidden) return;
  stale.querySelector("time").textContent = since.toISOString().replace("T", " ").slice(0, 19) + " UTC";
  stale.hidden = false;
}

// follow subscribes to the updates at a URL, or unsubscribes if that is "". It reconnects by itself: an EventSource
// gives up for good when a proxy answers with an error, and does not notice a machine that is switched off.
function follow(address) {
  source?.close();
  clearTimeout(retry);
  if (!address) return;
  source = new EventSource(address);
  const later = (pause, action) => { clearTimeout(retry); retry = setTimeout(action, pause); };
  const watch = () => later(maxSilence, () => { lost(lastContact); follow(address); });
  let connected = false;
  const alive = () => { connected = true; lastContact = new Date(); stale.hidden = true; watch(); };
  watch();
  source.onopen = alive;
  source.addEventListener("alive", alive);
  source.onmessage = (event) => { alive(); pendingHTML = JSON.parse(event.data); show(); searched = false; };
  source.onerror = () => {
    source.close();
    lost(connected ? new Date() : lastContact);
    later(retryPause, () => follow(address));
  };
}

document.addEventListener("focusout", () => setTimeout(show));
document.addEventListener("selectionchange", show);

let address = live.dataset.live;
setTimeout(() => { if (!source && !document.hidden) follow(address); }, 500); // no hurry: the page was just rendered

// A page that nobody sees costs the agent nothing, and no connection.
document.addEventListener("visibilitychange", () => follow(document.hidden ? "" : address));

document.addEventListener("click", (event) => {
  const text = event.target.closest("[data-copy]")?.dataset.copy;
  if (text === undefined) return;
  const done = () => { event.target.textContent = "Copied"; };
  if (navigator.clipboard) { navigator.clipboard.writeText(text).then(done); return; }
  const field = document.createElement("textarea"); // over plain HTTP, browsers have no clipboard for pages
  field.value = text;
  document.body.append(field);
  field.select();
  if (document.execCommand("copy")) done();
  field.remove();
});

// numberLines updates the copy of the editor's text, which has one numbered element for each line.
function numberLines() {
  const field = document.querySelector(".numbers + textarea");
  if (!field) return;
  const copy = field.previousElementSibling, old = [...copy.children], texts = field.value.split("\n");
  let start = 0, oldEnd = old.length, end = texts.length; // only the lines in between have changed
  while (start < Math.min(oldEnd, end) && old[start].textContent === texts[start]) start++;
  while (start < Math.min(oldEnd, end) && old[oldEnd - 1].textContent === texts[end - 1]) { oldEnd--; end--; }
  const changed = document.createDocumentFragment();
  for (const text of texts.slice(start, end)) changed.appendChild(document.createElement("div")).textContent = text;
  copy.insertBefore(changed, old[oldEnd] ?? null);
  old.slice(start, oldEnd).forEach((line) => line.remove());
}
document.addEventListener("input", numberLines);
addEventListener("pageshow", () => setTimeout(numberLines)); // after the Back button, the browser restores typed text

// goToError puts the cursor at the error in the editor's JSON, if one is marked.
function goToError() {
  const error = document.querySelector("#broken mark");
  if (!error) return;
  const editor = error.closest(".editor"), field = editor.querySelector("textarea"), line = error.parentNode;
  const lines = [...line.parentNode.children];
  const lineStart = lines.slice(0, lines.indexOf(line)).reduce((sum, above) => sum + above.textContent.length + 1, 0);
  const offset = lineStart + (error.previousSibling?.length ?? 0);
  field.setSelectionRange(offset, offset);
  field.focus({ preventScroll: true }); // the warning above the editor stays in view
  editor.scrollTop += error.getBoundingClientRect().top - editor.getBoundingClientRect().top - editor.clientHeight / 4;
}
goToError();

let pause;
document.addEventListener("input", (event) => {
  const form = event.target.closest("[data-search]")?.form;
  if (!form) return;
  clearTimeout(pause);
  pause = setTimeout(() => {
    const query = new URLSearchParams(new FormData(form));
    history.replaceState(null, "", "?" + query);
    const login = document.getElementById("login"); // it returns to the result of the search
    if (login) {
      const params = new URLSearchParams(login.search);
      params.set("next", location.pathname + location.search);
      login.search = params;
    }
    query.set("live", "1");
    address = "?" + query;
    searched = true;
    follow(address);
  }, 200);
});
