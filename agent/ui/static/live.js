// Keeps a page up to date, or says that it is not, and searches while somebody types. Every page works without this script.
// live.go describes the events. Morphlex changes only what differs, which keeps the selection and the focus.
// The functions for drafts are in drafts.js.
import { morph, morphInner } from "./morphlex@2.0.0/morphlex.min.js";

const live = document.getElementById("live");
const stale = document.getElementById("stale");

// isOpen has the state of each <details> element by its ID, so that it stays open or closed even if it disappears for a while.
const isOpen = new Map();

// inUse reports whether the visitor has typed into a form, or is about to confirm a deletion. Such a form gets no updates: it must keep
// the version that the visitor has seen, so that the agent can detect a conflict.
const inUse = (form) => hasDraft(form) || form.matches("#delete:has(details[open]), #delete:has(> button):is(:hover, :focus-within)");

let latestHTML;
let kept = []; // the forms that have missed latestHTML

// keepForm makes the update leave a form as it is. If next lacks the form, a draft stays in a card of its own.
function keepForm(form, next) {
  const counterpart = next.querySelector("form#" + form.id), placeholder = form.cloneNode();
  if (counterpart) {
    compareBase(form, baseOf(counterpart));
    counterpart.replaceWith(placeholder);
  } else if (hasDraft(form)) {
    const card = Object.assign(document.createElement("section"), { className: "card", id: "unsaved" });
    card.append(Object.assign(document.createElement("h2"), { textContent: "Your unsaved changes" }), placeholder);
    next.append(card);
  }
}

// show morphs the element #live into html.
function show(html) {
  const next = live.cloneNode();
  next.innerHTML = html;
  for (const block of live.querySelectorAll("details")) isOpen.set(block.id, block.open);
  for (const block of next.querySelectorAll("details")) block.open = isOpen.get(block.id) ?? block.open;
  const hadEditor = draftForm() !== null;
  latestHTML = html;
  kept = [...live.querySelectorAll("form[id]")].filter(inUse);
  for (const form of kept) keepForm(form, next);
  morphInner(live, next, { beforeNodeVisited: (node) => !kept.includes(node) });
  if (!hadEditor) restoreDraft();
}

// lines returns the innermost text elements of the page, each with its text. It leaves out times, which change by themselves.
function lines() {
  const pieces = "tr, li, p, dd, h1, summary";
  return [...live.querySelectorAll(pieces)].filter((piece) => !piece.querySelector(pieces)).map((piece) => {
    const copy = piece.cloneNode(true);
    copy.querySelectorAll("time").forEach((time) => time.remove());
    return [copy.textContent, piece];
  });
}

// mark highlights new lines for a moment. Nothing moves: the colour ends at once for people who do not want animations.
function mark(known) {
  const reducedMotion = matchMedia("(prefers-reduced-motion: reduce)").matches;
  const colour = getComputedStyle(document.documentElement).getPropertyValue("--news");
  for (const [text, piece] of lines()) {
    if (!known.has(text)) piece.animate({ backgroundColor: [colour, reducedMotion ? colour : "transparent"] }, 3000);
  }
}

// All times are in milliseconds.
const renderTime = 3000; // how much later than announced an event may come
const retryPause = 2000; // after an error
const maxSilence = 30000; // how long an overdue connection is kept: the agent may be waiting for the servers

let address = live.dataset.live;
let source;
let searched = false; // the next update is the result of a search, not a change
let updatedAt = Date.now(); // when the page was last known to be current
let staleAt = updatedAt + 2 * renderTime; // when the page turns grey, unless an event comes
let reconnectAt = updatedAt + 500; // no hurry: the page was just rendered

// follow subscribes to the updates anew. A page that nobody sees costs the agent nothing, and no connection.
function follow() {
  source?.close();
  if (document.hidden) return;
  reconnectAt = Date.now() + maxSilence;
  source = new EventSource(address);
  source.addEventListener("header", (event) => morph(document.getElementById("header"), JSON.parse(event.data)));
  source.onmessage = (event) => {
    const known = new Set(lines().map(([text]) => text));
    show(JSON.parse(event.data));
    if (!searched) mark(known);
    searched = false;
  };
  source.addEventListener("alive", (event) => {
    updatedAt = Date.now();
    staleAt = updatedAt + Number(event.data) + renderTime;
    reconnectAt = staleAt + maxSilence;
    stale.hidden = true;
  });
  source.onerror = () => { // an EventSource would give up for good when a proxy answers with an error
    source.close();
    staleAt = 0;
    reconnectAt = Date.now() + retryPause;
  };
}

// The clock decides, and not a timeout, because timers stand still while the computer sleeps.
setInterval(() => {
  if (document.hidden) return;
  if (stale.hidden && Date.now() > staleAt) {
    stale.querySelector("time").textContent = new Date(updatedAt).toISOString().replace("T", " ").slice(0, 19) + " UTC";
    stale.hidden = false;
  }
  if (Date.now() > reconnectAt) follow();
  if (!kept.every(inUse)) show(latestHTML);
}, 500);

// The update for the visitor's own change may come before the next page. It must not move another button under a second click.
document.addEventListener("submit", (event) => {
  if (!event.target.matches("#draft, #delete")) return; // the other forms of a live page change no data, and may only start a download
  source?.close();
  kept = [];
  reconnectAt = Date.now() + maxSilence;
});

// resume follows the cluster with the present cookies: the visitor may have logged in or out elsewhere. The page gets a second to catch up.
function resume() {
  staleAt = Math.max(staleAt, Date.now() + 1000);
  follow();
}
document.addEventListener("visibilitychange", resume);
addEventListener("focus", resume);

let searchTimer;
document.addEventListener("input", (event) => {
  const form = event.target.closest("[data-search]")?.form;
  if (!form) return;
  clearTimeout(searchTimer);
  searchTimer = setTimeout(() => {
    const query = new URLSearchParams(new FormData(form));
    history.replaceState(null, "", "?" + query);
    query.set("live", new URLSearchParams(address).get("live"));
    address = "?" + query;
    searched = true;
    follow();
  }, 200);
});
