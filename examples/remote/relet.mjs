// A Relet worker for Node 18 or newer, without packages. Copy it into your project.
import { format } from "node:util";
const { RELET_SERVER = "http://127.0.0.1:8700", RELET_TOKEN } = process.env;
const headers = { "content-type": "application/json", ...(RELET_TOKEN && { authorization: `Bearer ${RELET_TOKEN}` }) };
const MOST_BYTES = 1_200_000; // two reports of this size fit into one request, also under Django's limit of 2.5 MiB
const keyOf = ({ job, claim }) => `${job}/${claim}`;
const sizeOf = (value) => Buffer.byteLength(JSON.stringify(value));

// Repeats a request until it is answered. Null: the lease is lost, or has run out meanwhile.
async function send(method, path, body, until) {
  while (performance.now() < until) {
    const signal = AbortSignal.timeout(Math.ceil(Math.max(1, Math.min(15_000, until - performance.now()))));
    const [status, text] = await fetch(`${RELET_SERVER}/api/v1${path}`, { method, headers, signal, body: JSON.stringify(body) })
      .then(async (response) => [response.status, await response.text()])
      .catch((error) => [503, String(error.cause ?? error)]);
    if (status < 300) return JSON.parse(text);
    if (status === 409) break;
    if (status < 500 && status !== 429) throw new Error(`relet: ${text}`);
    console.error(`relet: trying again: ${text}`);
    await new Promise((resolve) => setTimeout(resolve, 500));
  }
  return null;
}

async function run(task, job, signal) {
  try {
    const result = (await task(job.args, { ...job, signal })) ?? null;
    if (sizeOf(result) > MOST_BYTES) return { error: "the result is too large", retry: false };
    return { result };
  } catch (error) {
    const retry = ["boolean", "number", "string"].includes(typeof error?.retry) ? error.retry : undefined; // false, or a delay
    return { error: (error instanceof Error ? String(error) : format(error)).slice(0, 4000), stack: String(error?.stack ?? "").slice(0, 16_000), retry };
  }
}

// Runs `tasks`, functions by name, until it is drained or stopped. SIGTERM and SIGINT drain it.
export async function work(worker, tasks, { slots = 10, ...options } = {}) {
  let go = null;
  for (const name of ["SIGTERM", "SIGINT"]) process.once(name, () => (go ??= "drain"));
  while (!go) {
    const hello = { worker, tasks: Object.keys(tasks), slots, ...options };
    const { session, lease } = (await send("POST", "/turns", hello, performance.now() + 5000)) ?? {};
    if (!session) continue;
    const running = new Map(), ended = [];
    let renewed = performance.now(), wake = () => {};
    while (go !== "stop" && (!go || running.size || ended.length)) {
      const done = [], sent = performance.now();
      for (let bytes = 0; ended.length && bytes < MOST_BYTES; bytes += sizeOf(done.at(-1))) done.push(ended.shift());
      const holding = [...running.values(), ...ended].map(({ job, claim }) => [job, claim]);
      const turn = { done, holding, take: go ? 0 : slots - holding.length, wait: go || holding.length ? 0 : 5 };
      const answer = await send("POST", `/turns/${session}`, turn, renewed + lease * 1000);
      if (!answer) break;
      [renewed, go] = [sent, answer.go ?? go];
      for (const job of answer.jobs) {
        const claim = { job: job.job, claim: job.claim }, control = new AbortController();
        running.set(keyOf(job), { ...claim, control });
        run(tasks[job.task], job, control.signal).then((outcome) => {
          running.delete(keyOf(job));
          ended.push({ ...claim, ...outcome });
          wake();
        });
      }
      for (const stop of answer.cancel) running.get(keyOf(stop))?.control.abort(new Error(stop.reason));
      if (running.size && !ended.length) await new Promise((resolve) => setTimeout((wake = resolve), 250));
      await new Promise(setImmediate); // runs that end together share a turn
    }
    for (const { control } of running.values()) control.abort(new Error("the session is over"));
    await send("DELETE", `/turns/${session}`, undefined, performance.now() + 5000);
  }
}
