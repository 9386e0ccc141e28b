// Keeps what somebody has typed into a form through Back and a reload. Every page works without this script.
"use strict";

// A draft is what the visitor has typed into the form #draft. Its base is the version of the stored object from which the visitor began,
// in the hidden fields with data-base. The two must stay together, or saving would overwrite a change that the visitor has never seen.
// A browser restores only the visible fields after Back. So the form has autocomplete="off", and the history entry keeps both parts.
const draftForm = () => document.querySelector("form#draft");
const visibleFields = (form) => [...form.querySelectorAll("textarea, input:not([type=hidden], [type=password])")];
const baseFields = (form) => [...form.querySelectorAll("[data-base]")];
const baseOf = (form) => baseFields(form).map((field) => field.value);
const isBox = (field) => field.type === "checkbox";
const propertyOf = (field) => isBox(field) ? "checked" : "value";
const keyOf = (field) => isBox(field) ? field.name + "=" + field.value : field.name;
const hasDraft = (form) => visibleFields(form).some(isChanged);

// addNote puts a line at the top of a form, unless it is there already.
function addNote(form, kind, ...content) {
  if (form.querySelector("." + kind)) return;
  const note = Object.assign(document.createElement("p"), { className: "fair " + kind, role: "status" });
  note.append(...content);
  form.prepend(note);
}

// compareBase tells the visitor if the stored object is no longer the one from which a form began.
function compareBase(form, stored) {
  if (String(baseOf(form)) !== String(stored)) addNote(form, "outdated", "Someone else has changed this in the meantime.");
}

// The Navigation API stores the draft. history.replaceState would refuse to be called for each keystroke.
const storeDraft = (state) => window.navigation?.updateCurrentEntry({ state });

// draftOf returns null if the form has nothing unsaved. A form that the agent has refused (data-refused) begins with unsaved text.
function draftOf(form) {
  if (!hasDraft(form) && !form.hasAttribute("data-refused")) return null;
  return { typed: Object.fromEntries(visibleFields(form).map((field) => [keyOf(field), field[propertyOf(field)]])), base: baseOf(form) };
}

// A submitted draft leaves its history entry, and waits in sessionStorage until a page confirms that it was saved. So Back restores it
// only after a failure, such as an error of a proxy.
let submitted = false;

function submitDraft(form) {
  submitted = true;
  storeDraft(null);
  sessionStorage.setItem("submitted", JSON.stringify({ entry: window.navigation?.currentEntry.id, draft: draftOf(form) }));
}

function storedDraft() {
  const entry = window.navigation?.currentEntry, last = JSON.parse(sessionStorage.getItem("submitted"));
  return entry && (entry.getState() ?? (last?.entry === entry.id ? last.draft : null));
}

function saveDraft() {
  const form = draftForm(); // null while the page shows an error: the stored draft then stays
  if (form && !submitted) storeDraft(draftOf(form));
}

function restoreDraft() {
  const form = draftForm(), draft = form && storedDraft();
  if (!draft || hasDraft(form)) return;
  const fields = new Map(visibleFields(form).map((field) => [keyOf(field), field]));
  for (const [key, value] of Object.entries(draft.typed)) if (fields.has(key)) fields.get(key)[propertyOf(fields.get(key))] = value;
  for (const key of Object.keys(draft.typed).filter((key) => draft.typed[key] === true && !fields.has(key))) {
    const [, list, item] = key.match(/(.*?)=(.*)/s); // the item is ticked, but no longer has a box
    fields.get("more" + list).value += " " + item;
  }
  if (!hasDraft(form)) return;
  const stored = baseOf(form);
  baseFields(form).forEach((field, i) => { field.value = draft.base[i]; });
  compareBase(form, stored);
  const discard = () => { form.reset(); sessionStorage.removeItem("submitted"); };
  const link = Object.assign(document.createElement("a"), { href: "", textContent: "Discard them", onclick: discard });
  addNote(form, "restored", "These are your unsaved changes. ", link);
  numberLines();
}

document.addEventListener("input", () => { submitted = false; saveDraft(); });
document.addEventListener("submit", (event) => { if (event.target === draftForm()) submitDraft(event.target); });
addEventListener("beforeunload", saveDraft);
addEventListener("pageshow", (event) => { if (event.persisted) restoreDraft(); });
if (document.querySelector(".confirmation")) sessionStorage.removeItem("submitted");
if (draftForm()?.hasAttribute("data-refused")) {
  history.replaceState(null, "", draftForm().action); // Back then loads the form, and does not offer to repeat the POST
  saveDraft();
} else {
  restoreDraft();
}
