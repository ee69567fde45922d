// The Relet client for Node 18 or newer. It is one file without dependencies, so you can also copy it into a project.
// relet.d.mts documents the functions and their options.
import { randomUUID } from "node:crypto";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { format, types } from "node:util";

const DEFAULT_SERVER = "http://127.0.0.1:8700";
const DEFAULT_GRACE_S = 30;
const ABORT_WAIT_MS = 5_000; // At shutdown: the time for aborted tasks to end, and then again for the last report.
const REQUEST_TIMEOUT_MS = 15_000;
const ENQUEUE_TIMEOUT_MS = 30_000;
const POLL_INTERVAL_MS = 250;
const MAX_TIMER_MS = 2 ** 31 - 1;
const MAX_RESULT_BYTES = 1_200_000;
const MAX_BATCH_BYTES = 500_000; // The reports of one request stay well below nginx's default limit of 1 MiB.
const MAX_ERROR_CHARS = 4_000;
const MAX_STACK_CHARS = 16_000;
const MAX_CAUSES = 10;
const MAX_PATH_CHARS = 500;
const SHUTDOWN_SIGNALS = ["SIGTERM", "SIGINT"];

export class ReletError extends Error {
  name = "ReletError";

  constructor(message, { cause, ...fields } = {}) {
    super(message, cause === undefined ? {} : { cause });
    Object.assign(this, fields);
  }
}

// ── Enqueueing ──

export async function enqueue(task, args = {}, options = {}) {
  const {
    server,
    token,
    signal = AbortSignal.timeout(ENQUEUE_TIMEOUT_MS),
    idempotencyKey = randomUUID(),
    ...jobOptions
  } = options;
  const endpoint = new Endpoint("/jobs", server, token, { "idempotency-key": encodeKey(idempotencyKey) });
  const fields = Object.entries(jobOptions).map(([name, value]) => [snakeCase(name), value]);
  const body = encodeJson({ ...Object.fromEntries(fields), task, args });
  for (let failures = 0; ; failures++) {
    try {
      return await endpoint.post(body, "id", signal);
    } catch (error) {
      const refusedByProxy = error.status >= 400 && !isTemporary(error.status) && error.status !== 404;
      if (isRefusal(error) || (refusedByProxy && !error.kind)) throw Object.assign(error, { idempotencyKey });
      await pause(backoffMs(failures), signal);
      if (signal.aborted) {
        const advice = "The job may exist. Enqueue it again with this error's idempotencyKey to get it exactly once.";
        throw new ReletError(`The server did not confirm the job of ${task}. ${advice}`, {
          cause: error,
          idempotencyKey,
        });
      }
    }
  }
}

/** Returns an idempotency key as a header value in UTF-8. fetch sends each character of a header as one byte. */
function encodeKey(key) {
  if (/[\p{Control}\p{Surrogate}]/u.test(key)) {
    throw new TypeError("The idempotency key contains a control character or invalid Unicode. Nothing was enqueued.");
  }
  return Buffer.from(String(key)).toString("latin1");
}

function snakeCase(name) {
  return name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
}

// ── Running jobs ──

export async function work(name, tasks, options = {}) {
  const { signal, ...workerOptions } = options;
  const worker = new Worker(name, tasks, workerOptions);
  const shutDown = () => worker.shutDown();
  if (signal?.aborted) return;
  if (signal) signal.addEventListener("abort", shutDown);
  else for (const event of SHUTDOWN_SIGNALS) process.on(event, shutDown);
  try {
    await worker.run();
  } finally {
    signal?.removeEventListener("abort", shutDown);
    for (const event of SHUTDOWN_SIGNALS) process.off(event, shutDown);
  }
}

/** Repeats `POST /work`, which reports finished runs, renews the lease and claims jobs. */
class Worker {
  #tasks;
  #description;
  #endpoint;
  #graceMs;
  #log;
  #cursor = "";
  /** The runs in progress, by "JOB/CLAIM". */
  #runs = new Map();
  #outbox = new Outbox();
  #warnings = [];
  #draining = false;
  #stopped = false;
  #shutdownSteps = [() => this.#drain(), () => this.#abortRuns(), () => this.#abandonRuns(), () => this.#stop()];
  #shutdownTimer;
  #request = new AbortController();
  #wake = () => {};

  constructor(name, tasks, { server, token, grace = DEFAULT_GRACE_S, log = console.error, ...description }) {
    if (typeof grace !== "number" || !(grace >= 0))
      throw new TypeError("The option grace must be a number of seconds.");
    this.#tasks = new Map(Object.entries(tasks).map(([task, definition]) => [task, parseTask(task, definition)]));
    this.#description = { worker: name, tasks: Object.keys(tasks), ...description };
    this.#endpoint = new Endpoint("/work", server, token);
    this.#graceMs = Math.min(grace * 1000, MAX_TIMER_MS);
    this.#log = (message) => log(`relet: ${message}`);
  }

  async run() {
    try {
      for (let answer; (answer = await this.#exchange()) && answer.go !== "stop";) {
        await this.#apply(answer);
        if (this.#runs.size && this.#outbox.isEmpty) await this.#waitForReport();
      }
    } finally {
      clearTimeout(this.#shutdownTimer);
      for (const run of this.#runs.values()) run.abandon();
    }
  }

  /** Takes the next step of the shutdown, and schedules the step after it. A repeated signal thus skips a wait. */
  shutDown() {
    clearTimeout(this.#shutdownTimer);
    const waitMs = this.#draining ? ABORT_WAIT_MS : this.#graceMs;
    this.#shutdownSteps.shift()?.();
    if (this.#shutdownSteps.length) this.#shutdownTimer = setTimeout(() => this.shutDown(), waitMs);
  }

  #drain() {
    this.#draining = true;
    if (this.#cursor && !this.#runs.size) this.#request.abort(); // The request of an idle worker waits for jobs.
  }

  #abortRuns() {
    if (this.#runs.size) this.#log(`the grace period is over; aborting ${this.#runs.size} running job(s)`);
    for (const run of this.#runs.values()) run.abort();
  }

  #abandonRuns() {
    for (const run of this.#runs.values()) run.abandon();
  }

  #stop() {
    this.#log("stopping without an answer from the server; unreported jobs run again when their lease expires");
    this.#stopped = true;
    this.#request.abort();
  }

  /** Sends a request until the server answers it. Returns nothing if the worker should stop without an answer. */
  async #exchange() {
    for (let failures = 0, lastMessage; !this.#stopped;) {
      const reports = this.#outbox.nextBatch();
      const fields = JSON.stringify({ ...this.#description, cursor: this.#cursor, drain: this.#draining });
      const body = `${fields.slice(0, -1)},"done":[${reports.map((report) => report.json)}]}`;
      this.#request = new AbortController();
      try {
        const answer = await this.#endpoint.post(body, "cursor", this.#request.signal);
        this.#outbox.confirm(reports);
        if (failures) this.#log("the server answers again");
        return answer;
      } catch (error) {
        if (this.#request.signal.aborted) continue;
        // A refused request does not renew the lease, so the next one must not wait.
        if (isInvalid(error) && this.#outbox.isolateInvalid(reports, error.message)) continue;
        if (isRefusal(error) && error.status !== 413) {
          const { status, kind, message } = error;
          throw new ReletError(`relet: the server refused this worker (${status}): ${message}`, { status, kind });
        }
        if (this.#draining && !this.#runs.size && this.#outbox.isEmpty) return;
        this.#outbox.shrink(reports, error.status === 413);
        if (error.message !== lastMessage) this.#log(`trying again: ${(lastMessage = error.message)}`);
        await pause(backoffMs(failures++), this.#request.signal);
      }
    }
  }

  async #apply({ cursor, jobs, leases, abandoned = [], warnings = [] }) {
    this.#cursor = cursor;
    for (const warning of warnings) if (!this.#warnings.includes(warning)) this.#log(warning);
    this.#warnings = warnings;
    for (const job of jobs) this.#start(job);
    for (const key of abandoned) this.#runs.get(key)?.abandon();
    for (const [key, run] of this.#runs) run.abortAfter(leases[key] ?? 0);
    await nextTurn(); // Runs that finish together are then reported in one request.
  }

  #start(job) {
    const key = `${job.job}/${job.claim}`;
    const run = new Run(job, (report) => {
      this.#runs.delete(key);
      this.#outbox.add(report);
      this.#wake();
    });
    this.#runs.set(key, run);
    const { handler, params } = this.#tasks.get(job.task);
    const unknown = findUnknown(job.args, params, new Set(job.unchecked));
    if (unknown) return run.leaveToNewerCode(unknown);
    // Tasks start after the lease timers are set, because a task may block the event loop for a while.
    queueMicrotask(() => run.execute(handler));
  }

  async #waitForReport() {
    let timer;
    await new Promise((resolve) => (timer = setTimeout((this.#wake = resolve), POLL_INTERVAL_MS)));
    clearTimeout(timer);
  }
}

/** One run of a job. It calls `onEnd` exactly once, with its report. */
class Run {
  #job;
  #onEnd;
  #control = new AbortController();
  #leaseTimer;

  constructor(job, onEnd) {
    this.#job = job;
    this.#onEnd = onEnd;
  }

  async execute(handler) {
    const control = this.#control;
    let result;
    try {
      // Node creates the signal when it is first read, which is slow, so a getter spares the tasks that ignore it.
      result = await handler(this.#job.args, {
        ...this.#job,
        get signal() {
          return control.signal;
        },
      });
    } catch (thrown) {
      return this.#end({ ...describeFailure(thrown), aborted: control.signal.aborted });
    }
    try {
      this.#end({ result: result ?? null });
    } catch (error) {
      // The work is done, and another attempt would only repeat it.
      this.#end({ error: `the result cannot be sent: ${describeFailure(error).error}`, retry: false });
    }
  }

  /** Gives the job back without starting its task. */
  leaveToNewerCode(path) {
    this.#end({ unknown: path.slice(0, MAX_PATH_CHARS) });
  }

  abortAfter(seconds) {
    clearTimeout(this.#leaseTimer);
    this.#leaseTimer = setTimeout(() => this.abort(), seconds * 1000);
  }

  abort() {
    this.#control.abort();
  }

  /** Reports the run as aborted without waiting for its task, whose outcome is then ignored. */
  abandon() {
    this.abort();
    this.#end({ error: "the task did not end when it was aborted", aborted: true });
  }

  #end(outcome) {
    if (!this.#onEnd) return;
    const report = new Report(this.#job, outcome);
    clearTimeout(this.#leaseTimer);
    this.#onEnd(report);
    this.#onEnd = null;
  }
}

/** The outcome of a run as JSON. The constructor throws if the result cannot be sent. */
class Report {
  replacesInvalid = false;

  constructor({ job, claim }, { result, ...failure }) {
    if (["function", "symbol"].includes(typeof result)) throw new TypeError(`JSON cannot represent a ${typeof result}`);
    this.fields = { job, claim, ...failure };
    this.json = encodeJson({ ...this.fields, result });
    this.bytes = Buffer.byteLength(this.json);
    if (this.bytes > MAX_RESULT_BYTES) throw new RangeError(`the result is too large (${this.bytes} bytes)`);
  }

  /** Returns a short substitute for a report that is too large for the server or a proxy. */
  shortened() {
    const { job, claim, error, retry, aborted } = this.fields;
    const tooLarge = `the result is too large for the server or a proxy (${this.bytes} bytes, HTTP 413)`;
    const outcome =
      error === undefined ? { error: tooLarge, retry: false } : { error: error.slice(0, 500), retry, aborted };
    return new Report({ job, claim }, outcome);
  }

  /** Returns the substitute for a report that the server refused as invalid, which is usually a permanent failure. */
  refused(detail) {
    const { job, claim, aborted } = this.fields;
    const reason = detail.replace(/ Nothing was done\.$/, ""); // That is true of the request, but not of the job.
    const error = `the task has run, but the server refused its result or error: ${reason.slice(0, 500)}`;
    return Object.assign(new Report({ job, claim }, { error, retry: false, aborted }), { replacesInvalid: true });
  }
}

/** The reports that the server has not confirmed yet, oldest first. */
class Outbox {
  #reports = [];
  #maxBytes = MAX_BATCH_BYTES;

  get isEmpty() {
    return !this.#reports.length;
  }

  add(report) {
    this.#reports.push(report);
  }

  /** Returns the reports for one request. The oldest is included whatever its size. */
  nextBatch() {
    let bytes = 0;
    return this.#reports.filter((report, index) => (bytes += report.bytes) <= this.#maxBytes || index === 0);
  }

  confirm(batch) {
    this.#reports.splice(0, batch.length);
    this.#maxBytes = Math.min(this.#maxBytes * 1.1, MAX_BATCH_BYTES);
  }

  /** Makes the next request smaller after any failure, because some proxies drop a large request without a 413. */
  shrink(batch, isTooLarge) {
    if (batch.length > 1) this.#maxBytes = batch.reduce((bytes, report) => bytes + report.bytes, 0) / 2;
    else if (batch.length && isTooLarge) this.#reports[0] = batch[0].shortened();
  }

  /**
   * Handles a request that the server refused as invalid. It halves the batch until one report is left, and replaces
   * that report. Returns false if no report can be the cause of the refusal.
   */
  isolateInvalid(batch, detail) {
    if (batch.length > 1) this.shrink(batch, false);
    else if (batch.length && !batch[0].replacesInvalid) this.#reports[0] = batch[0].refused(detail);
    else return false;
    return true;
  }
}

// ── Arguments that a task does not know ──

/** Returns a task's function, and its `params` as a tree of Maps by name. */
function parseTask(task, definition) {
  if (typeof definition?.run !== "function" || !Array.isArray(definition.params)) {
    throw new TypeError(
      `The task ${task} must list its arguments, so that it never runs with one that it would ignore. ` +
        'Write { params: ["path", "width"], run: yourFunction }.',
    );
  }
  const params = new Map();
  for (const path of definition.params) {
    if (typeof path !== "string" || !/^[^.[\]]+(\.[^.[\]]+)*$/.test(path)) {
      throw new TypeError(format('The params of %s must be like "order" or "order.lines.sku", not %o.', task, path));
    }
    let fields = params;
    for (const name of path.split(".")) {
      if (!fields.has(name)) fields.set(name, new Map());
      fields = fields.get(name);
    }
  }
  return { handler: definition.run.bind(definition), params };
}

/** Returns the path of the first property in `value` that is not in the tree `known`, or undefined. */
function findUnknown(value, known, unchecked, path = "") {
  if (value === null || typeof value !== "object") return;
  const isList = Array.isArray(value);
  for (const [key, member] of Object.entries(value)) {
    const memberPath = isList ? `${path}[${key}]` : path ? `${path}.${key}` : key;
    if (unchecked.has(memberPath)) continue;
    const fields = isList ? known : (known.get(key) ?? known.get("*"));
    if (!fields) return memberPath;
    // A name that is listed without any fields stands for its whole value.
    const unknown = fields.size && findUnknown(member, fields, unchecked, memberPath);
    if (unknown) return unknown;
  }
}

// ── Errors of tasks ──

/** Returns the `error`, `stack` and `retry` of a report. An error's other properties may hold secrets, and are left out. */
function describeFailure(thrown) {
  try {
    const chain = causesOf(thrown);
    const stackChars = MAX_STACK_CHARS / chain.length;
    return {
      error: chain.map(messageOf).join("; caused by ").slice(0, MAX_ERROR_CHARS),
      stack: chain.map((error) => String(error?.stack ?? messageOf(error)).slice(0, stackChars)).join("\nCaused by: "),
      retry:
        ["boolean", "string"].includes(typeof thrown?.retry) || Number.isFinite(thrown?.retry)
          ? thrown.retry
          : undefined,
    };
  } catch {
    return { error: "the task threw a value that cannot be converted to text" };
  }
}

/** Returns an error, followed by its causes and by the errors of each AggregateError. */
function causesOf(thrown) {
  const chain = new Set([thrown]);
  for (const error of chain) {
    for (const cause of [error?.cause, ...(error instanceof AggregateError ? error.errors : [])]) {
      if (cause != null && chain.size < MAX_CAUSES) chain.add(cause);
    }
  }
  return [...chain];
}

function messageOf(error) {
  return error instanceof Error ? String(error) : format(error);
}

// ── HTTP ──

class Endpoint {
  #url;
  #headers;

  constructor(path, server, token, headers = {}) {
    server ??= process.env.RELET_SERVER || DEFAULT_SERVER;
    token = (token ?? process.env.RELET_TOKEN ?? "").trim();
    // fetch would repeat these values in its errors, and they may be secret.
    if (!/^https?:\/\/[^/@\s]+(\/|$)/i.test(server)) {
      throw new TypeError(
        `The server must be a URL without credentials, such as ${DEFAULT_SERVER}. Check RELET_SERVER.`,
      );
    }
    if (/[^!-~]/.test(token)) throw new TypeError("The token contains an invalid character. Check RELET_TOKEN.");
    this.#url = new URL(`${String(server).replace(/\/+$/, "")}/api/v1${path}`);
    this.#headers = new Headers({ "content-type": "application/json", ...headers });
    if (token) this.#headers.set("authorization", `Bearer ${token}`);
  }

  /** Sends one request and returns its answer, which must have the field `expected`. Throws ReletError. */
  async post(body, expected, signal) {
    const { status, text } = await this.#fetch(body, signal);
    const answer = decodeJson(text);
    if (status < 300 && answer?.[expected] !== undefined) return answer;
    const kind = /^urn:relet:problem:(.+)/.exec(answer?.type)?.[1];
    const message = kind
      ? answer.detail
      : `${this.#url} answered ${status}: ${text.replace(/\s+/g, " ").slice(0, 200)}`;
    throw new ReletError(message, { status, kind });
  }

  async #fetch(body, signal) {
    const control = new AbortController();
    const abort = () => control.abort(signal.reason);
    const timer = setTimeout(() => control.abort(new Error("the request timed out")), REQUEST_TIMEOUT_MS);
    signal.addEventListener("abort", abort);
    try {
      signal.throwIfAborted();
      const response = await fetch(this.#url, { method: "POST", headers: this.#headers, body, signal: control.signal });
      return { status: response.status, text: await response.text() };
    } catch (cause) {
      throw new ReletError(`no answer from ${this.#url}: ${messageOf(causesOf(cause).at(-1))}`, { cause });
    } finally {
      clearTimeout(timer);
      signal.removeEventListener("abort", abort);
    }
  }
}

/** Returns whether Relet itself, and not a proxy, refused a request, so that repeating the request cannot help. */
function isRefusal({ status, kind }) {
  return Boolean(kind) && kind !== "in-progress" && !isTemporary(status);
}

/** Returns whether Relet refused the content of a request, and not its sender. */
function isInvalid({ kind }) {
  return kind === "usage" || kind === "payload";
}

function isTemporary(status) {
  return status === 408 || status === 429 || status >= 500;
}

/** Returns a random delay that grows to at most a second, which is short enough to keep a lease. */
function backoffMs(failures) {
  return Math.min(100 * 2 ** failures, 1000) * (0.5 + Math.random() / 2);
}

async function pause(ms, signal) {
  await sleep(ms, null, { signal }).catch(() => {});
}

// ── JSON with exact integers ──
// Before Node 21, JSON.parse and JSON.stringify cannot handle the digits of a number. A large integer therefore passes
// through them as a string with a prefix that no other string has.

const INTEGER_PREFIX = `${randomUUID()}:`;
const PREFIXED_INTEGER = new RegExp(`"${INTEGER_PREFIX}(-?\\d+)"`, "g");
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** Parses JSON, with a BigInt for each integer that a number would round. Returns undefined for invalid JSON. */
function decodeJson(text) {
  const protect = (token) =>
    /^-?\d+$/.test(token) && !Number.isSafeInteger(+token) ? `"${INTEGER_PREFIX}${token}"` : token;
  const restore = (_, value) =>
    typeof value === "string" && value.startsWith(INTEGER_PREFIX) ? BigInt(value.slice(INTEGER_PREFIX.length)) : value;
  try {
    return /[\s:,[-]\d{16}/.test(text)
      ? JSON.parse(text.replace(STRING_OR_NUMBER, protect), restore)
      : JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** Encodes a value as JSON. Throws TypeError for the values that JSON.stringify would replace by null or {}. */
function encodeJson(root) {
  const text = JSON.stringify(root, function (key, converted) {
    const value = typeof converted === "object" && types.isBoxedPrimitive(converted) ? converted.valueOf() : converted;
    const lost = describeLostValue(value, this, key);
    if (lost) throw new TypeError(`JSON cannot represent ${lost}, at "${key}"`);
    return typeof value === "bigint" ? INTEGER_PREFIX + value : value;
  });
  return text.replace(PREFIXED_INTEGER, "$1");
}

/** Names `holder[key]` if its JSON would lose its content. `value` is what remains of it after any `toJSON`. */
function describeLostValue(value, holder, key) {
  if (value === null) {
    // An invalid date converts itself to null, in the standard library and in most others. Its numeric value is NaN.
    return Number.isNaN(holder[key]?.valueOf?.()) && `an invalid ${holder[key].constructor.name}`;
  }
  switch (typeof value) {
    case "number":
      return !Number.isFinite(value) && String(value);
    case "function":
    case "symbol":
      return Array.isArray(holder) && `a ${typeof value}`; // As a property it is left out, as methods are.
    case "object":
      return !Array.isArray(value) && describeOpaqueObject(value);
  }
}

/**
 * Names an object whose content is not in its properties, which are all that JSON.stringify reads.
 *
 * Built-in classes have a tag of their own, whereas plain objects and the user's classes have the tag "Object". A
 * user's class can also set or inherit a tag, so an object with properties passes unless it is a built-in collection.
 */
function describeOpaqueObject(object) {
  const tag = Object.prototype.toString.call(object).slice("[object ".length, -1);
  if (tag === "Object") return false;
  const isBuiltInCollection = Symbol.iterator in object && tag in globalThis;
  return (isBuiltInCollection || !Object.keys(object).length) && `the ${tag}`;
}
