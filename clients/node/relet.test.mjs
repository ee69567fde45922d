// Tests of the client against a scripted server. tests/web/remote/test_clients.py also runs it against `relet web`.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";

import { enqueue, ReletError, work } from "./relet.mjs";

const never = () => new Promise(() => {});
const problem = (status, kind) => [status, JSON.stringify({ type: `urn:relet:problem:${kind}`, detail: `is ${kind}` })];

/** Starts a server whose `answer(body, request)` returns a status and a text. Returns its URL. */
async function serve(t, answer) {
  const server = createServer(async (request, response) => {
    const [status, body] = await answer(await text(request), request);
    response.writeHead(status).end(body);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${server.address().port}`;
}

/**
 * Runs one job for each JSON text in `args`, and returns the reports. The server stops the worker after the last one.
 * `intercept` may answer in the server's place, and `fields` adds to the server's answers.
 */
async function runJobs(t, handler, { args = ["{}"], intercept = () => {}, fields = () => ({}), ...options } = {}) {
  const reports = [];
  const leases = Object.fromEntries(args.map((_, index) => [`${index}/1`, 60]));
  const server = await serve(t, (body) => {
    const request = JSON.parse(body);
    const intercepted = intercept(request, body);
    if (intercepted) return intercepted;
    reports.push(...request.done);
    const jobs = request.cursor
      ? []
      : args.map((each, index) => `{"job":"${index}","claim":1,"task":"t","args":${each}}`);
    const rest = { cursor: "c", leases, go: reports.length < args.length ? null : "stop", ...fields(request) };
    return [200, `{"jobs":[${jobs}],${JSON.stringify(rest).slice(1)}`];
  });
  const task = typeof handler === "function" ? { params: ["*"], run: handler } : handler;
  await work("w", { t: task }, { server, log: () => {}, ...options });
  return reports;
}

test("large integers arrive and return exactly", async (t) => {
  let received;
  let sent;
  const args = ['{"id":-1234567890123456789,"small":9007199254740991,"float":1e22,"text":"\\" 1234567890123456789"}'];
  await runJobs(t, (given) => (received = given).id, { args, intercept: (_, body) => void (sent = body) });
  assert.deepEqual(received, {
    id: -1234567890123456789n,
    small: 2 ** 53 - 1,
    float: 1e22,
    text: '" 1234567890123456789',
  });
  assert.match(sent, /"result":-1234567890123456789}/);
});

test("a result that cannot be sent is a final failure", async (t) => {
  const circular = {};
  circular.self = circular;
  const results = [circular, { a: NaN }, new Map([[1, 2]]), [new Set()], () => {}, "x".repeat(1.3e6)];
  const reports = await runJobs(t, (index) => results[index], { args: results.map((_, index) => String(index)) });
  assert.equal(reports.length, results.length);
  for (const report of reports) {
    assert.match(report.error, /^the result cannot be sent/);
    assert.equal(report.retry, false);
  }
});

test("a value whose content JSON would lose is refused in results, arguments and options", async (t) => {
  const values = [
    new Date("nonsense"),
    { toJSON: () => null, valueOf: () => NaN },
    Object(NaN),
    Promise.resolve(1),
    new Map([[1, 2]]).values(),
    (function* () {})(),
    new ArrayBuffer(2),
    new Uint8Array(2),
    new URLSearchParams("a=1"),
    new Error("lost"),
    /a/,
    Object.assign(new Map([[1, 2]]), { limit: 5 }),
    [() => {}],
  ];
  const reports = await runJobs(t, (index) => ({ a: values[index] }), { args: Object.keys(values) });
  assert.deepEqual(
    reports.map(({ retry }) => retry),
    values.map(() => false),
  );
  const server = await serve(t, () => [201, '{"id":"7"}']);
  for (const a of values) await assert.rejects(enqueue("t", { a }, { server }), /^TypeError: JSON cannot represent/);
  await assert.rejects(enqueue("t", {}, { server, at: values[0] }), /an invalid Date, at "at"/);
});

test("the user's own classes and objects with toJSON are sent", async (t) => {
  class Empty {}
  class Order extends EventTarget {
    id = 1;
    save = () => {};
  }
  class Page {
    items = [1];
    [Symbol.toStringTag] = "Page";
    *[Symbol.iterator]() {}
  }
  class Totals extends Map {
    toJSON = () => Object.fromEntries(this);
  }
  const nothing = { toJSON: () => null };
  const result = [new Empty(), new Order(), new Page(), new Totals([["a", 1]]), nothing, Object.create(null)];
  result.push(new Date(0), new URL("http://localhost/"), Buffer.from("a"), Object("a"), Object(1), null, undefined);
  const [report] = await runJobs(t, () => result);
  assert.deepEqual(report.result, JSON.parse(JSON.stringify(result)));
});

test("an error keeps its causes and its retry, but not its other properties", async (t) => {
  const cause = new AggregateError([new Error("ECONNREFUSED")], "all failed");
  const error = Object.assign(new TypeError("fetch failed", { cause }), { retry: "5s", headers: "secret" });
  cause.cause = error;
  const [report] = await runJobs(t, () => Promise.reject(error));
  assert.equal(
    report.error,
    "TypeError: fetch failed; caused by AggregateError: all failed; caused by Error: ECONNREFUSED",
  );
  assert.match(report.stack, /Caused by: Error: ECONNREFUSED\n +at /);
  assert.equal(report.retry, "5s");
  assert.doesNotMatch(JSON.stringify(report), /secret/);
});

test("the answers of a proxy and an outage do not end the worker", async (t) => {
  const failures = [[404, "no backend"], [200, "<html>"], [403, "{}"], problem(503, "store")];
  const reports = await runJobs(t, () => 7, { intercept: ({ done }) => done.length && failures.shift() });
  assert.deepEqual([failures, reports], [[], [{ job: "0", claim: 1, result: 7 }]]);
});

test("after a 413 the reports are split, and only a result that is too large by itself fails", async (t) => {
  const intercept = (_, body) => body.length > 2500 && [413, "too large"];
  const reports = await runJobs(t, (size) => "x".repeat(size), { args: ["1000", "1000", "1000", "3000"], intercept });
  assert.deepEqual(
    reports.map((report) => report.result?.length ?? report.retry),
    [1000, 1000, 1000, false],
  );
});

test("after a 400 only the jobs with an invalid report fail", async (t) => {
  const intercept = (_, body) => body.includes("bad") && problem(400, "usage");
  const handler = (value) => (value === "bad error" ? Promise.reject(value) : value);
  const reports = await runJobs(t, handler, { args: ["1", '"bad"', "2", '"bad error"', "3"], intercept });
  const refused = [false, "the task has run, but the server refused its result or error: is usage"];
  assert.deepEqual(
    reports.sort((a, b) => a.job - b.job).map((report) => report.result ?? [report.retry, report.error]),
    [1, refused, 2, refused, 3],
  );
});

test("a 400 that no report caused ends the worker", async (t) => {
  const intercept = ({ cursor }) => cursor && problem(400, "usage");
  for (const handler of [() => 1, never]) await assert.rejects(runJobs(t, handler, { intercept }), { status: 400 });
});

test("a refusal by Relet ends the worker and aborts its runs", async (t) => {
  let signal;
  const intercept = ({ cursor }) => cursor && problem(401, "unauthorized");
  const running = runJobs(t, (_, job) => never((signal = job.signal)), { intercept });
  await assert.rejects(running, { name: "ReletError", status: 401, kind: "unauthorized" });
  assert.ok(signal.aborted);
});

test("a run is aborted when its lease ends while the server does not answer", async (t) => {
  const handler = (_, { signal }) => once(signal, "abort").then(() => signal.throwIfAborted());
  const intercept = ({ cursor, done }) => cursor && !done.length && [502, ""];
  const [report] = await runJobs(t, handler, { intercept, fields: () => ({ leases: { "0/1": 0.05 } }) });
  assert.equal(report.aborted, true);
});

test("a hung run is reported when the server abandons it, and a warning is logged once", async (t) => {
  const logged = [];
  const fields = ({ cursor }) => ({ abandoned: cursor ? ["0/1"] : [], warnings: ["no such task"] });
  const reports = await runJobs(t, never, { fields, log: (line) => logged.push(line) });
  assert.deepEqual(
    reports.map((report) => report.aborted),
    [true],
  );
  assert.deepEqual(logged, ["relet: no such task"]);
});

test("a shutdown lets jobs finish within the grace, aborts the others, and gives hung ones back", async (t) => {
  const shutdown = new AbortController();
  const handlers = [
    () => once(shutdown.signal, "abort").then(() => "finished"),
    ({ signal }) => once(signal, "abort").then(() => Promise.reject(new Error("stopped"))),
    never,
  ];
  let drained;
  const reports = await runJobs(t, (index, job) => handlers[index](job), {
    args: ["0", "1", "2"],
    intercept: ({ cursor, drain }) => void (cursor && shutdown.abort(), (drained = drain)),
    signal: shutdown.signal,
    grace: 0.05,
  });
  assert.ok(drained);
  assert.deepEqual(
    reports.map((report) => report.result ?? report.aborted),
    ["finished", true, true],
  );
  assert.equal(reports[1].error, "Error: stopped");
});

test("invalid options are refused without repeating a secret", async () => {
  await assert.rejects(work("w", { t() {} }), /must list its arguments/);
  await assert.rejects(work("w", { t: { params: [], run() {} } }, { grace: "30s" }), /number of seconds/);
  for (const options of [{ server: "localhost:1" }, { server: "http://a:secret@127.0.0.1" }, { token: "se\ncret" }]) {
    await assert.rejects(enqueue("t", {}, options), ({ message }) => /RELET_/.test(message) && !/cret/.test(message));
  }
});

test("enqueue repeats its request with the same idempotency key", async (t) => {
  const answers = [[502, ""], problem(409, "in-progress"), [201, '{"id":"7","task":"t","created":true}']];
  const requests = new Set();
  const server = await serve(t, (body, { headers }) => {
    requests.add(`${headers.authorization} ${body} ${headers["idempotency-key"]}`);
    return answers.shift();
  });
  const job = await enqueue("t", { id: 2n ** 60n }, { server, token: "k", maxAttempts: 2 });
  assert.deepEqual(job, { id: "7", task: "t", created: true });
  assert.equal(requests.size, 1);
  assert.match(
    [...requests][0],
    /^Bearer k {"max_attempts":2,"task":"t","args":{"id":1152921504606846976}} [\w-]{36}$/,
  );
});

test("enqueue sends its idempotency key in UTF-8, or explains why it cannot", async (t) => {
  const keys = [];
  const server = await serve(t, (_, { headers }) => {
    keys.push(Buffer.from(headers["idempotency-key"], "latin1").toString());
    return [201, '{"id":"7"}'];
  });
  for (const idempotencyKey of ["заказ-хР", "é", "😀"]) await enqueue("t", {}, { server, idempotencyKey });
  for (const idempotencyKey of ["a\nb", "\ud800"]) {
    await assert.rejects(enqueue("t", {}, { server, idempotencyKey }), /idempotency key .* Nothing was enqueued/);
  }
  assert.deepEqual(keys, ["заказ-хР", "é", "😀"]);
});

test("a task is not started with an argument or field that its params lack", async (t) => {
  const params = ["id", "meta", "card", "card.number", "lines.sku", "prices.*.amount", "parts.id"];
  const cases = [
    [{ id: 1, meta: { any: [{ thing: 1 }] }, card: null, lines: [], prices: { eur: { amount: 1 } } }, undefined],
    [{ width: 800, parts: [{ id: 1, extra: 1 }] }, undefined],
    [{ width: 800, dry_run: false }, "dry_run"],
    [{ constructor: 1 }, "constructor"],
    [{ card: { number: "1", width: null } }, "card.width"],
    [{ lines: [{ sku: "a" }, { sku: "b", gift: true }] }, "lines[1].gift"],
    [{ prices: { eur: { amount: 1, tax: 0 } } }, "prices.eur.tax"],
    [{ parts: [{ extra: 1 }, { extra: 1 }] }, "parts[1].extra"],
    [{ id: 1, ID: 2 }, "ID"],
    [{ lines: [[{ sku: "a" }], [[{ gift: true }]]] }, "lines[1][0][0].gift"],
    [{ "card.number": "1" }, "card.number"],
    [{ card: { ["__proto__"]: {} } }, "card.__proto__"],
    [{ card: { "": 1 } }, "card."],
    [{ prices: { "a.b": { amount: 1 }, "*": { amount: 1 }, ["__proto__"]: { tax: 0 } } }, "prices.__proto__.tax"],
  ];
  const args = cases.map(([each]) => `${JSON.stringify(each)},"unchecked":["width","parts[0]"]`);
  const started = [];
  const reports = await runJobs(t, { params, run: (_, { job }) => started.push(job) }, { args });
  reports.sort((one, other) => one.job - other.job);
  assert.deepEqual(
    reports.map((report) => report.unknown),
    cases.map(([, path]) => path),
  );
  assert.deepEqual(started, ["0", "1"]);
});

test("arguments and the results of parents arrive unchanged", async (t) => {
  // A large integer makes the client parse the answer in another way.
  for (const id of [1, 1234567890123456789n]) {
    const json = `{"id":${id},"ID":[1,2,[3]],"a.b":null,"":0,"__proto__":{"new":true}}`;
    const value = { id, ID: [1, 2, [3]], "a.b": null, "": 0, ["__proto__"]: { new: true } };
    const args = [`{"value":${json}},"parents":[{"result":${json}}]`];
    const received = [];
    const run = (given, { parents }) => received.push(given.value, parents[0].result);
    await runJobs(t, run, { args });
    await runJobs(t, { params: ["value"], run }, { args });
    assert.deepEqual(received, [value, value, value, value]);
  }
});

test("invalid params are refused when the worker starts", async () => {
  const run = () => {};
  const tasks = [run, { run }, { params: [] }, ...["a", [1], [""], ["a..b"], ["a[].b"]].map((params) => ({ params, run }))];
  for (const task of tasks) {
    await assert.rejects(work("w", { pay: task }, { signal: AbortSignal.abort() }), /^TypeError: The .*pay must (be|list)/);
  }
});

test("enqueue tells a refusal from an unknown outcome", async (t) => {
  const timeout = new AbortController();
  const answers = [problem(422, "payload"), [413, "too large"]];
  const server = await serve(t, () => answers.shift() ?? never(timeout.abort()));
  await assert.rejects(enqueue("t", {}, { server }), { status: 422, kind: "payload", message: "is payload" });
  await assert.rejects(enqueue("t", {}, { server }), { status: 413, kind: undefined });
  const error = await enqueue("t", {}, { server, signal: timeout.signal, idempotencyKey: "k" }).catch((error) => error);
  assert.ok(error instanceof ReletError);
  assert.deepEqual([error.status, error.idempotencyKey], [undefined, "k"]);
});
