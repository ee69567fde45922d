// Live updates, row selection and other conveniences. The pages also work without this script.
"use strict";
(() => {
  const one = (selector, from = document) => from.querySelector(selector);
  const all = (selector, from = document) => [...from.querySelectorAll(selector)];
  const base = document.body.dataset.base;

  // ── Patching: apply HTML from the server without disturbing the user's focus, input or selection ──
  const typing = (node) => node instanceof Element && node.matches("input:not([type=hidden]), textarea, select");
  const selecting = (region) => {
    const chosen = getSelection();
    return chosen && !chosen.isCollapsed && region.contains(chosen.anchorNode);
  };
  const keyOf = (node) => (node.nodeType === 1 ? node.dataset.k : undefined);

  function patch(old, fresh) {
    if (old.nodeType !== fresh.nodeType || old.nodeName !== fresh.nodeName) {
      if (!old.contains(document.activeElement)) old.replaceWith(fresh);
      return;
    }
    if (old.nodeType !== 1) {
      if (old.data !== fresh.data) old.data = fresh.data;
      return;
    }
    if (typing(old)) return; // Never overwrite a form field, which the user may be editing.
    const kept = old.nodeName === "DETAILS" ? "open" : "class";
    for (const { name, value } of [...fresh.attributes]) {
      if (name === kept && kept === "open") continue;
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name) && name !== kept) old.removeAttribute(name);
    patchAll(old, fresh);
  }

  function patchAll(old, fresh) {
    const keyed = new Map(all(":scope > [data-k]", old).map((node) => [node.dataset.k, node]));
    let at = old.firstChild;
    for (const next of [...fresh.childNodes]) {
      const key = keyOf(next);
      const known = key === undefined ? null : keyed.get(key);
      if (known) {
        keyed.delete(key);
        while (at && at !== known && keyOf(at) !== undefined && !keyed.has(keyOf(at))) at = at.nextSibling;
        if (known === at) at = at.nextSibling;
        else if (!known.contains(document.activeElement)) old.insertBefore(known, at); // Moving a focused node would drop its focus.
        patch(known, next);
      } else if (key === undefined && at && keyOf(at) === undefined) {
        const after = at.nextSibling;
        patch(at, next);
        at = after;
      } else {
        const added = old.insertBefore(next, at);
        if (key !== undefined && added.classList) added.classList.add("flash");
      }
    }
    for (const gone of keyed.values()) if (!gone.contains(document.activeElement)) gone.remove();
    while (at) {
      const after = at.nextSibling;
      if (keyOf(at) === undefined && !at.contains(document.activeElement)) at.remove();
      at = after;
    }
  }

  // ── Stable lists: existing rows update in place, and new rows appear when the user clicks "N new" ──
  let waiting = null;
  function hold(region, fresh) {
    const rows = new Map(all("tbody > tr", fresh).map((row) => [row.dataset.k, row]));
    const shown = all("tbody > tr", region);
    if (!shown.length) return patchAll(region, fresh);
    for (const row of shown) {
      const next = rows.get(row.dataset.k);
      row.classList.toggle("gone", !next);
      if (next) patch(row, next.cloneNode(true));
    }
    const known = new Set(shown.map((row) => row.dataset.k));
    const more = [...rows.keys()].filter((key) => !known.has(key)).length;
    waiting = fresh;
    const pill = one("#new");
    pill.hidden = more === 0;
    if (more) pill.textContent = `${more}${more === rows.size ? "+" : ""} new`;
  }

  function put(name, html) {
    const region = one(`[data-live="${name}"]`);
    if (!region || selecting(region)) return;
    const made = document.createElement("template");
    made.innerHTML = html;
    if ("hold" in region.dataset) hold(region, made.content);
    else patchAll(region, made.content);
    picked();
  }

  one("#new")?.addEventListener("click", (event) => {
    patchAll(one("[data-hold]"), waiting);
    all("tr.gone").forEach((row) => row.classList.remove("gone"));
    event.target.hidden = true;
    picked();
  });

  // ── The live update stream ──
  const light = one("#live");
  let stream = null;
  let paused = false;
  let silenceTimer = 0;
  let retryTimer = 0;
  let failures = 0;
  function showStatus(state, word) {
    if (!light) return;
    light.dataset.state = state;
    if (light.lastElementChild.textContent !== word) light.lastElementChild.textContent = word;
  }
  function listen() {
    if (stream || paused || document.hidden || !document.body.dataset.events) return;
    stream = new EventSource(document.body.dataset.events);
    stream.onerror = lost;
    resetSilenceTimer();
    stream.addEventListener("patch", (event) => {
      failures = 0;
      resetSilenceTimer();
      for (const [name, html] of Object.entries(JSON.parse(event.data))) put(name, html);
      showStatus("live", "Live");
    });
    stream.addEventListener("load-error", (event) => {
      resetSilenceTimer();
      showStatus("away", JSON.parse(event.data));
    });
  }

  // A broken network raises no error, so treat silence as a failure. The server sends every second, or after ten if the store hangs.
  function resetSilenceTimer() {
    clearTimeout(silenceTimer);
    silenceTimer = setTimeout(() => {
      failures += 1;
      lost();
    }, 12_000);
  }

  // Reconnect with back-off. The server ends each stream after a minute, so the first failure is not shown.
  function lost() {
    const refused = stream?.readyState === EventSource.CLOSED;
    disconnect();
    if (failures || refused) showStatus("away", "Not live");
    retryTimer = setTimeout(listen, Math.min(15_000, 300 * 2 ** failures++));
    if (refused) fetch(`${base}/places`, { redirect: "manual" }).then(signedOut, () => {});
  }

  function signedOut(answer) {
    if (answer.type !== "opaqueredirect") return;
    disconnect();
    showStatus("away", "Signed out");
    one("#sign-in").hidden = false;
  }

  function disconnect() {
    clearTimeout(silenceTimer);
    clearTimeout(retryTimer);
    stream?.close();
    stream = null;
  }

  function pause() {
    if (!light) return;
    paused = !paused;
    light.toggleAttribute("data-paused", paused);
    if (paused) disconnect();
    else listen();
    showStatus("paused", paused ? "Paused" : "Connecting");
  }
  if (light) {
    light.hidden = false;
    light.title = "Pause or resume live updates (p)";
    light.addEventListener("click", pause);
  }
  document.addEventListener("visibilitychange", () => (document.hidden ? disconnect() : listen()));
  addEventListener("pagehide", disconnect);
  addEventListener("pageshow", listen);
  listen();

  // ── Add the browser's local time to the tooltip of each timestamp ──
  document.addEventListener("pointerover", ({ target }) => {
    const time = target.closest?.("time[title]");
    if (!time || time.title.includes("\n")) return;
    time.title += `\n${new Date(time.dateTime).toLocaleString(undefined, { dateStyle: "medium", timeStyle: "medium" })} local time`;
  });

  Object.assign(one("#local"), { value: Intl.DateTimeFormat().resolvedOptions().timeZone, hidden: false });

  // ── Update the enqueue form when another task is selected ──
  const task = one("select[name=task]");
  const signature = () => all("[data-signature]").forEach((line) => (line.hidden = line.dataset.signature !== task.value));
  task?.addEventListener("change", () => {
    const { args } = task.form.elements;
    if ([...task.options].some((option) => option.dataset.blank === args.value)) args.value = task.selectedOptions[0].dataset.blank;
    signature();
  });
  signature();

  // ── Theme and density ──
  document.addEventListener("click", ({ target }) => all(".menu[open]").forEach((menu) => (menu.open = menu.contains(target))));
  one("[data-looks]")?.addEventListener("submit", (event) => {
    event.preventDefault();
    const button = event.submitter;
    const root = document.documentElement;
    const now = button.name === "theme" ? root.dataset.theme || (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light") : root.dataset.density;
    const [a, b] = button.name === "theme" ? ["dark", "light"] : ["compact", "comfortable"];
    root.dataset[button.name] = now === a ? b : a;
    const form = new FormData(event.target);
    form.set(button.name, root.dataset[button.name]);
    fetch(event.target.action, { method: "POST", body: new URLSearchParams(form), redirect: "manual" });
  });

  // ── Selecting rows, or all matching jobs ──
  const boxes = () => all("[data-pick] tbody input[type=checkbox]");
  const everything = () => one("[data-all]");
  const jobsOf = (some) => some.reduce((sum, box) => sum + Number(box.dataset.count || 1), 0);
  const fitting = (action, some) => some.filter((box) => action.closest(".verb")?.dataset.states.includes(box.closest("tr").dataset.state) ?? true);
  function picked() {
    const words = one("[data-picked]");
    if (!words) return;
    const chosen = boxes().filter((box) => box.checked);
    const jobs = jobsOf(chosen);
    const causes = chosen.some((box) => box.name === "causes") ? `${chosen.length} ${chosen.length === 1 ? "cause" : "causes"}, ` : "";
    const whole = everything()?.checked ?? false;
    words.textContent = whole ? "All that match" : chosen.length ? `${causes}${jobs.toLocaleString("en")} ${jobs === 1 ? "job" : "jobs"}` : "Nothing selected";
    one("[data-pick]").classList.toggle("whole", whole);
    one("[data-pick] .bulk").hidden = !chosen.length && !whole;
    all("[data-pick] .bulk button").forEach((button) => (button.disabled = whole ? "named" in button.dataset : !chosen.length));
    // An action is offered if it applies to a selected job. Other pages of the list may hold jobs of any state.
    const unseen = whole && "partial" in one("[data-pick]").dataset;
    for (const verb of all(".verb")) verb.hidden = !unseen && !fitting(verb, whole ? boxes() : chosen).length;
    for (const retry of all('[data-pick] .bulk [data-act="r"]')) {
      const word = (retry.dataset.word ??= retry.textContent);
      retry.textContent = whole ? `${word}: all…` : chosen.length ? `${word}: ${jobsOf(fitting(retry, chosen)).toLocaleString("en")}` : word;
    }
  }
  let last = null;
  document.addEventListener("click", (event) => {
    const box = event.target;
    if (!(box instanceof HTMLInputElement) || !boxes().includes(box)) return;
    if (event.shiftKey && last) span(last, box);
    last = box;
    picked();
  });
  function span(from, to) {
    const every = boxes();
    const [low, high] = [every.indexOf(from), every.indexOf(to)].sort((a, b) => a - b);
    if (low >= 0) every.slice(low, high + 1).forEach((box) => (box.checked = to.checked));
  }
  document.addEventListener("change", picked);
  picked();

  // ── The Undo button disappears after a minute ──
  setTimeout(() => one("#undo")?.remove(), 60_000);

  // ── Copy buttons ──
  for (const text of all("[data-copy]")) {
    const button = document.createElement("button");
    button.type = "button";
    button.textContent = "Copy";
    button.addEventListener("click", async () => {
      try {
        await navigator.clipboard.writeText(text.textContent);
        button.textContent = "Copied";
      } catch {
        getSelection().selectAllChildren(text); // Plain HTTP has no clipboard API, so select the text for manual copying.
        button.textContent = "Selected";
      }
    });
    text.after(button);
  }
})();
