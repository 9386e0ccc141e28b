// Keeps what somebody has typed into a form, numbers the lines of the editor, and copies commands. Every page works without this script.
"use strict";

// A draft is what the visitor has typed into the form #draft. Its base is the version of the stored object from which the visitor began,
// in the hidden fields with data-base. The two must stay together, or saving would overwrite a change that the visitor has never seen.
// A browser restores only the visible fields after Back. So the form has autocomplete="off", and the history entry keeps both parts.
const draftForm = () => document.querySelector("form#draft");
const visibleFields = (form) => [...form.querySelectorAll("textarea, input:not([type=hidden], [type=password])")];
const baseFields = (form) => [...form.querySelectorAll("[data-base]")];
const baseOf = (form) => baseFields(form).map((field) => field.value);
const isBox = (field) => field.type === "checkbox";
const keyOf = (field) => isBox(field) ? field.name + "=" + field.value : field.name;

function hasDraft(form) {
  return visibleFields(form).some((field) => isBox(field) ? field.checked !== field.defaultChecked : field.value !== field.defaultValue);
}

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

function saveDraft() {
  const form = draftForm();
  if (!form) return; // the page shows an error now, and may show the form again
  const typed = new Map(visibleFields(form).map((field) => [keyOf(field), isBox(field) ? field.checked : field.value]));
  storeDraft(hasDraft(form) ? { typed, base: baseOf(form) } : null);
}

function restoreDraft() {
  const form = draftForm(), draft = window.navigation?.currentEntry.getState();
  if (!form || !draft || hasDraft(form)) return;
  for (const field of visibleFields(form)) {
    if (draft.typed.has(keyOf(field))) field[isBox(field) ? "checked" : "value"] = draft.typed.get(keyOf(field));
  }
  if (!hasDraft(form)) return; // the draft has been saved
  const stored = baseOf(form);
  baseFields(form).forEach((field, i) => { field.value = draft.base[i]; });
  compareBase(form, stored);
  const discard = Object.assign(document.createElement("a"), { href: "", textContent: "Discard them", onclick: () => form.reset() });
  addNote(form, "restored", "These are your unsaved changes. ", discard);
  numberLines();
}

document.addEventListener("input", saveDraft);
addEventListener("beforeunload", saveDraft);
addEventListener("pageshow", (event) => { if (event.persisted) restoreDraft(); });
restoreDraft();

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
