// Notices early input, numbers the lines of the editor, and copies commands. Every page works without this script.
"use strict";

// isChanged reports whether a field differs from how the agent has sent it.
function isChanged(field) {
  if (field.options) return field.selectedIndex !== Math.max(0, [...field.options].findIndex((option) => option.defaultSelected));
  return field.type === "checkbox" ? field.checked !== field.defaultChecked : field.value !== field.defaultValue;
}

// On a slow link, somebody can type before the scripts have come. Once all of them listen, they learn of it like of any other input.
addEventListener("DOMContentLoaded", () => {
  for (const field of document.querySelectorAll("input, textarea, select")) {
    if (isChanged(field)) field.dispatchEvent(new Event("input", { bubbles: true }));
  }
});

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
