// Makes a part of the page equal to new HTML from the server, and keeps the user's input, focus and open sections.
"use strict";
window.morph = (() => {
  const KEYED = "[data-k], [data-live], [id], form, details, a[href], button, input, select, textarea";
  // The hidden fields that do not determine what a form acts on.
  const INCIDENTAL = /^(csrf|back|once|seen_at|shown:.*)$/;

  // An element is reused only for one with the same meaning. So a Cancel button can vanish, but never becomes another button.
  function meaning(element) {
    const attributes = (...names) => names.map((name) => element.getAttribute(name));
    const given = attributes("data-k", "data-live", "id");
    if (given.some((value) => value !== null)) return given;
    if (element.matches("details")) return element.firstElementChild.textContent.replace(/[\d,]/g, "");
    if (element.matches("form")) {
      const hidden = [...element.querySelectorAll(":scope > input[type=hidden]")].filter(({ name }) => !INCIDENTAL.test(name));
      return [attributes("action"), hidden.map(({ name, value }) => [name, value])];
    }
    return [attributes("href", "formaction", "type", "name"), element.matches("button, [type=checkbox]") && element.value];
  }

  // morphdom needs keys that are unique in the whole tree, so each key starts with that of the enclosing element.
  function addKeys(root, keys) {
    const uses = new Map();
    for (const element of root.querySelectorAll(KEYED)) {
      const key = `${keys.get(element.parentElement.closest(KEYED)) ?? ""}/${element.tagName}${JSON.stringify(meaning(element))}`;
      uses.set(key, (uses.get(key) ?? 0) + 1);
      keys.set(element, key + uses.get(key));
    }
  }

  const hasChoice = (select) => select.selectedIndex !== Math.max(0, [...select.options].findIndex((option) => option.defaultSelected));

  // Copy the user's changes to the new element. Return false if the old one must be left alone.
  function keepChanges(old, fresh) {
    if (old.matches("textarea")) return old.value === old.defaultValue;
    if (old.matches("[type=checkbox]")) fresh.checked = old.checked;
    else if (old.matches("input") && old.value !== old.defaultValue) fresh.value = old.value;
    else if (old.matches("details")) fresh.open = old.open;
    else if (old.matches("tr.at")) fresh.classList.add("at");
    return true;
  }

  return (region, fresh) => {
    const keys = new Map();
    addKeys(region, keys);
    addKeys(fresh, keys);
    const focused = document.activeElement;
    const choices = [...region.querySelectorAll("select")].filter(hasChoice).map((select) => [select, select.value]);
    morphdom(region, fresh, {
      childrenOnly: true,
      getNodeKey: (node) => keys.get(node),
      onBeforeElUpdated: (old, next) => !(keys.has(old) && old.isEqualNode(next)) && keepChanges(old, next),
      onNodeAdded: (node) => node.matches?.("[data-k]") && node.classList.add("flash"),
    });
    for (const [select, value] of choices) select.value = value;
    if (focused !== document.activeElement && focused?.isConnected) focused.focus({ preventScroll: true }); // Moving an element drops its focus.
  };
})();
