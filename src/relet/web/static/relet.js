// Live updates, row selection and other conveniences. The pages also work without this script.
"use strict";
(() => {
  const one = (selector, from = document) => from.querySelector(selector);
  const all = (selector, from = document) => [...from.querySelectorAll(selector)];
  const base = document.body.dataset.base;

  // ── Applying live updates ──
  const regions = new Map(); // The latest lines of HTML, by the id of their region.
  const outdated = new Set(); // The ids of the regions that do not show those lines yet.
  let seenAt = ""; // The time at which the server read their data.

  function receive(patch) {
    for (const [id, lines] of Object.entries(patch)) {
      const before = regions.get(id);
      regions.set(id, lines.map((line) => (typeof line === "number" ? before[line] : line)));
      outdated.add(id);
    }
  }

  // A form that the user is filling in keeps its time, because the input may hide what somebody else has changed since.
  const editedForms = new WeakMap();
  document.addEventListener("input", ({ target: { form } }) => form?.elements.seen_at && editedForms.set(form, form.elements.seen_at.value));

  function update({ showNewRows = false } = {}) {
    for (const id of [...outdated]) {
      const fresh = document.createElement("div");
      fresh.innerHTML = regions.get(id).join("\n");
      if (showNewRows || !holdRows(fresh)) outdated.delete(id);
      for (const input of all("[name=once]", fresh)) input.value = document.body.dataset.once;
      addCopyButtons(fresh);
      morph(document.getElementById(id), fresh);
    }
    for (const input of all("#page [name=seen_at]")) input.value = editedForms.get(input.form) ?? seenAt;
    picked();
    signature();
  }

  // While the user works in a list, its rows change in place, and a button offers the new ones. Return whether any are held back.
  function holdRows(fresh) {
    const list = one("[data-hold]");
    const freshList = one("[data-hold]", fresh);
    if (!list || !freshList || !one("tbody > tr", list)) return false;
    const isInUse = list.matches(":hover, :focus-within") || one("[data-pick] input:checked") || list.getBoundingClientRect().top < 0;
    if (!isInUse) return false;
    const rows = new Map(all("tbody > tr", freshList).map((row) => [row.dataset.k, row]));
    const total = rows.size;
    const table = one("table", list).cloneNode(true);
    for (const row of all("tbody > tr", table)) {
      if (rows.has(row.dataset.k)) row.replaceWith(rows.get(row.dataset.k));
      else row.classList.add("gone");
      rows.delete(row.dataset.k);
    }
    freshList.replaceChildren(table);
    const pill = one("#new", fresh);
    pill.hidden = !rows.size && !one(".gone", table);
    pill.textContent = rows.size ? `${rows.size}${rows.size === total ? "+" : ""} new` : "Update the list";
    return !pill.hidden;
  }
  document.addEventListener("click", ({ target }) => target.id === "new" && update({ showNewRows: true }));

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
      receive(JSON.parse(event.data));
      seenAt = event.lastEventId;
      const selection = getSelection();
      if (!selection.isCollapsed && selection.containsNode(one("#page"), true)) return showStatus("paused", "Paused while text is selected");
      update();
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
  function signature() {
    for (const line of all("[data-signature]")) line.hidden = line.dataset.signature !== one("select[name=task]").value;
  }
  document.addEventListener("change", ({ target: task }) => {
    if (!task.matches("select[name=task]")) return;
    const { args } = task.form.elements;
    if ([...task.options].some((option) => option.dataset.blank === args.value)) args.value = task.selectedOptions[0].dataset.blank;
    signature();
  });
  signature();

  // ── Sending forms ──
  // The server ignores the second request of a double click, but only its response to the first has the Undo button or a new secret.
  let sending = null;
  document.addEventListener("submit", (event) => {
    if (event.defaultPrevented || event.target.method !== "post") return;
    if (sending === event.target) return event.preventDefault();
    sending = event.target;
    setTimeout(() => (sending = null), 5_000); // The user may have stopped the request.
  });
  addEventListener("pageshow", () => (sending = null));
  // Back and Reload cannot show the response to a form again, so they lead to the form's page.
  if (document.body.dataset.formPage) history.replaceState(null, "", document.body.dataset.formPage);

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
  function addCopyButtons(root) {
    for (const text of all("[data-copy]", root)) text.insertAdjacentHTML("afterend", '<button type="button">Copy</button>');
  }
  document.addEventListener("click", async ({ target: button }) => {
    if (!button.matches("[data-copy] + button")) return;
    const text = button.previousElementSibling;
    try {
      await navigator.clipboard.writeText(text.textContent);
      button.textContent = "Copied";
    } catch {
      getSelection().selectAllChildren(text); // Plain HTTP has no clipboard API, so select the text for manual copying.
      button.textContent = "Selected";
    }
  });
  addCopyButtons(document);
})();
