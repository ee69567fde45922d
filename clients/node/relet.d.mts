/** A number of seconds, or a text such as "90s" or "5m". */
export type Duration = number | string;

export interface ConnectionOptions {
  /** The URL of `relet web`. Defaults to `RELET_SERVER`, or else to http://127.0.0.1:8700. */
  server?: string;
  /** An API token. Defaults to `RELET_TOKEN`. */
  token?: string;
}

/** A job or batch that a job came after. */
export interface Parent {
  id: string;
  task: string | null;
  outcome: string;
  result: unknown;
}

/** One run of a job. */
export interface Job<Args = any> {
  /** The job's id. It is the same in every run, so use it as an idempotency key. */
  job: string;
  /** How many times the job has been claimed. It grows with every run, so use it as a fencing token. */
  claim: number;
  task: string;
  queue: string;
  /** The arguments by name, with defaults filled in. An integer that a number would round is a bigint. */
  args: Args;
  /** The paths in `args` that are not compared with a task's `params`, such as defaults that the caller did not pass. */
  unchecked?: string[];
  /** The number of this attempt, from 1. */
  attempt: number;
  /** The seconds from the start of the run to its timeout or deadline. */
  timeout: number | null;
  tags: Record<string, string>;
  /** The trace context of the enqueue. */
  trace: string | null;
  /** The job's parents, if the task is declared with a `Context` parameter. */
  parents: Parent[] | null;
  /** Aborts when the job is cancelled, times out or loses its lease, and after the grace period of a shutdown. */
  readonly signal: AbortSignal;
}

/**
 * Runs a job and returns its result, or a promise of it.
 *
 * A thrown error is a failed attempt. Its property `retry` may be `false`, which makes the failure final, or a
 * `Duration`, which replaces the back-off. A result that JSON cannot represent makes a dead letter without a retry.
 */
export type Handler<Args = any> = (args: Args, job: Job<Args>) => unknown;

/**
 * A handler, with the arguments that it knows.
 *
 * If a job has any other argument or field, `run` is not called. The job then waits up to an hour for a worker with
 * newer code, and uses no attempt. A parameter that the caller did not pass never makes a job wait.
 */
export interface Task<Args = any> {
  /**
   * The names of the parameters, such as "amount". A name alone accepts any value.
   *
   * To check the fields of an object too, list each of them, as in "card.number". The fields of the objects in a list
   * are written in the same way, as in "lines.sku". A "*" stands for any key, as in "prices.*.amount".
   */
  params: readonly string[];
  run: Handler<Args>;
}

export interface WorkerOptions extends ConnectionOptions {
  /** The number of jobs that run at once. Defaults to 10. */
  slots?: number;
  /** The queues to serve. Defaults to the queues of the tasks. */
  queues?: string[];
  /** The seconds after the worker's last request at which its jobs go to others. Defaults to the server's setting. */
  lease?: number;
  /** The capabilities that jobs may require. */
  offers?: Record<string, string | number | boolean | string[]>;
  /** The seconds for which running jobs may continue at shutdown. Defaults to 30. */
  grace?: number;
  /** Shuts the worker down. With a signal, the worker does not listen for SIGTERM and SIGINT. */
  signal?: AbortSignal;
  /** Receives the worker's warnings. Defaults to `console.error`. */
  log?: (message: string) => void;
}

/**
 * Runs the jobs of `tasks` until the worker is shut down, or stopped by the server.
 *
 * The worker waits out outages, and rejects with a `ReletError` only if Relet refuses it, as for a revoked token.
 */
export function work(name: string, tasks: Record<string, Task>, options?: WorkerOptions): Promise<void>;

/** The job's options have the meanings of `task.options(…)` in Python. */
export interface EnqueueOptions extends ConnectionOptions {
  /** Calls with the same key make one job for a week. Defaults to a random key, which covers the call's own retries. */
  idempotencyKey?: string;
  /** Ends the retries during an outage. Defaults to a timeout of 30 seconds. */
  signal?: AbortSignal;
  /** Uses the task's name as it is, for a task that the server does not declare. */
  byName?: boolean;
  queue?: string;
  priority?: number | string;
  delay?: Duration;
  at?: Date | string;
  unique?: string;
  onConflict?: string;
  debounce?: Duration;
  maxWait?: Duration;
  rerun?: boolean;
  expires?: Duration;
  deadline?: Duration;
  timeout?: Duration;
  maxAttempts?: number;
  tags?: Record<string, string>;
  requires?: Record<string, string | number | boolean>;
  fairBy?: string;
  order?: string;
  orderOnDead?: string;
  notify?: string;
  /** The ids of jobs and batches that must finish first. */
  after?: string[];
  onDepFailure?: "skip" | "run" | "hold";
}

export interface EnqueuedJob {
  id: string;
  task: string;
  /** False if an existing job was returned, because it holds the unique key. */
  created: boolean;
}

/** Enqueues a job with arguments by name. Rejects with a `ReletError` if the job is refused or was not confirmed. */
export function enqueue(task: string, args?: object, options?: EnqueueOptions): Promise<EnqueuedJob>;

export class ReletError extends Error {
  /** The HTTP status of a refusal. It is missing if the outcome of the request is unknown. */
  status?: number;
  /** The kind of problem, such as "payload" or "unique-conflict". It is missing if Relet itself did not answer. */
  kind?: string;
  /** The key with which a failed enqueue can safely be repeated. */
  idempotencyKey?: string;
}
