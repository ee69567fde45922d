// Completes fields and values in the search bar. The search also works without this script.
"use strict";
(() => {
  const input = document.querySelector("#q");
  const list = document.querySelector("#completions");
  const MAX_SHOWN = 10;
  const LAST_TERM = /(?:^|\s)-?(?:([\w.]+):("[^"]*|[^\s"]*)|([\w.]*))$/;
  const requests = new Map(); // The values of each field are requested once. The key "" stands for the field names.
  let chosen = -1;
  let range = [0, 0]; // The part of the text that a completion replaces.
  let generation = 0; // Increases whenever a response that is still on its way becomes outdated.

  function candidates(field) {
    if (!requests.has(field)) {
      const response = fetch(`${document.body.dataset.base}/completions?field=${encodeURIComponent(field)}`);
      const forget = () => (requests.delete(field), []);
      requests.set(field, response.then((answer) => (answer.ok ? answer.json() : [])).catch(forget));
    }
    return requests.get(field);
  }

  async function suggest() {
    const caret = input.selectionStart;
    const term = LAST_TERM.exec(input.value.slice(0, caret));
    show([]);
    if (!term) return;
    const [, field = "", value, name] = term;
    const typed = value ?? name;
    const wanted = typed.replace('"', "").toLowerCase();
    const position = (text) => text.replace('"', "").toLowerCase().indexOf(wanted);
    const started = generation;
    const fitting = (await candidates(field)).filter((text) => text !== typed && position(text) >= 0);
    if (started !== generation) return;
    range = [caret - typed.length, caret];
    show(fitting.sort((a, b) => Math.sign(position(a)) - Math.sign(position(b))).slice(0, MAX_SHOWN));
  }

  function show(texts) {
    generation += 1;
    const items = texts.map((text, n) => Object.assign(document.createElement("li"), { id: `completion-${n}`, textContent: text }));
    items.forEach((item) => item.setAttribute("role", "option"));
    list.replaceChildren(...items);
    list.hidden = !items.length;
    input.setAttribute("aria-expanded", String(!list.hidden));
    choose(-1);
  }

  function choose(index) {
    chosen = index;
    [...list.children].forEach((item, n) => item.setAttribute("aria-selected", String(n === index)));
    if (index < 0) input.removeAttribute("aria-activedescendant");
    else input.setAttribute("aria-activedescendant", list.children[index].id);
  }

  function accept({ textContent: text }) {
    const isField = text.endsWith(":");
    input.setRangeText(isField ? text : `${text} `, ...range, "end");
    if (isField) suggest();
    else show([]);
  }

  input.addEventListener("keydown", (event) => {
    const count = list.children.length;
    if (event.isComposing) return;
    if (event.key === "ArrowDown" && !count) suggest();
    else if (event.key === "ArrowDown") choose((chosen + 1) % count);
    else if (event.key === "ArrowUp" && count) choose((chosen > 0 ? chosen : count) - 1);
    else if (["Enter", "Tab"].includes(event.key) && chosen >= 0) accept(list.children[chosen]);
    else if (event.key === "Escape" && count) show([]);
    else return;
    event.preventDefault();
    event.stopPropagation();
  });
  input.addEventListener("input", suggest);
  input.addEventListener("blur", () => show([]));
  list.addEventListener("mousedown", (event) => event.preventDefault()); // Keep the focus in the search bar.
  list.addEventListener("click", ({ target }) => target !== list && accept(target));
  input.setAttribute("role", "combobox");
  input.setAttribute("aria-autocomplete", "list");
  input.setAttribute("aria-controls", list.id);
  show([]);
})();
