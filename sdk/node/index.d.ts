/** Uses the sidecar on this host. Create one for the process, and close it at shutdown. */
export class Client {
  /**
   * Sends no request. Throws if the address or a credential is invalid, and a `TypeError` if `QUORATE_LOCK_TTL_MS` is.
   * `QUORATE_NAMESPACE` is rejected, and so is a misspelling of it or of `QUORATE_HTTP`.
   *
   * If one address of a host name does not accept a connection within Node.js's attempt timeout, by default 500 ms,
   * the client tries the next. An address that accepts the connection and then stays silent makes the request time out.
   */
  constructor(options?: ClientOptions);

  /**
   * Runs `work` under the lock `/locks/NAME/KEY`, and returns its result. A name that starts with `/` is the parent path
   * itself. Any text is a valid key, and has the same lock as in Rust's `Locks`.
   *
   * The lock is renewed until `work` settles. If it is lost, `lock.signal` aborts and the call rejects with the kind
   * `interrupted`, whatever the result of `work`. It waits at most a second for `work` to stop.
   *
   * Work that was interrupted may still have a request in flight, so its lock is kept and renewed for `releaseDelayMs`.
   * The locks of enclosing calls are kept at least as long. The outermost call settles after the delay, unless its lock
   * is lost. A loss during the delay does not replace the result, once a renewal has shown that the lock has outlasted
   * the work. Work counts as interrupted if:
   *
   * - `lock.signal` aborted before it settled.
   * - It rejects after the `signal` of the options has aborted.
   * - It rejects with an `AbortError`, a `TimeoutError`, a timeout of a socket or of `fetch`, or a `LockError` of the kind
   *   `interrupted`. That can also be a `cause`, or part of an `AggregateError` or of the `SuppressedError` of `await using`.
   *
   * The library cannot detect:
   *
   * - An abort or a timeout that the callback handles itself. Let the error propagate.
   * - A driver's own timeout or connection error, such as that of `query_timeout` in `pg`. Throw an error with the `name`
   *   `TimeoutError` instead.
   * - An abort with a custom reason, unless you also pass that signal as the `signal` option.
   * - Promises that outlive the callback, such as the others of a failed `Promise.all` or of a `Promise.race`. Wait for them
   *   with `Promise.allSettled`.
   *
   * After a `process.exit()` during the delay, the lock expires after its `ttlMs`.
   *
   * A callback can take another lock. A call is nested if a holder's callback makes it, directly or through its
   * promises, and losing the enclosing lock then interrupts it too. A nested call for the same lock would wait for
   * itself, so it fails as `nested` if the lock is still held after `waitMs`, or 3 s at most.
   *
   * Calls from timers, I/O callbacks and `onChange` listeners are independent, even if the holder started them. Work
   * that must stop with the holder has to observe its `lock.signal`. `emit` runs its listeners as part of its caller.
   *
   * To follow promises, the library enables an async hook while any callback holds a lock or leads. This adds about 0.2
   * µs to every `await` of the process. `AsyncLocalStorage` is cheaper, but would make the timers and
   * servers that a holder starts part of its lock.
   *
   * A signal that is derived from `lock.signal` with `AbortSignal.any` can lag until the event loop runs again.
   * @throws {LockError}
   */
  lock<T>(name: string, key: LockKey, work: Work<T>, options?: LockOptions): Promise<T>;
  /** Runs `work` under the lock `/locks/NAME`, which has no key. */
  lock<T>(name: string, work: Work<T>, options?: LockOptions): Promise<T>;

  /**
   * Waits to become the leader of the election at `path`, and runs `work` for one term, as `lock` does.
   * @throws {LockError}
   */
  lead<T>(path: string, work: Work<T>, options?: LeadOptions): Promise<T>;

  /** Follows who leads the election at `path`, without being a candidate. */
  election(path: string, options?: StartOptions): Promise<Election>;

  /** Keeps an instance registered. Processes that register the same instance are its workers, and the last to close removes it. */
  register(service: string, port: number, options?: RegisterOptions): Promise<Registration>;

  /** Follows the instances of a service, or those with a tag or in a zone. The service does not have to exist yet. */
  service(name: string, options?: StartOptions & { tag?: string; zone?: string }): Promise<Service>;

  /** Follows the settings of an application. A later profile overrides an earlier one. */
  settings(application: string, options?: StartOptions & { profiles?: readonly string[] }): Promise<Settings>;

  /**
   * Deregisters, rejects waiting calls and interrupts leaders. Leaders then have `waitMs` to stop, 10,000 by default,
   * and work under a lock is interrupted after that time. Until then, the locks are renewed. Each is released when its
   * callback has settled and any release delay has passed, and expires if the callback never settles. Afterwards, the
   * client keeps nothing open. Never rejects.
   */
  close(options?: { waitMs?: number }): Promise<void>;
}

export interface ClientOptions {
  /** `HOST:PORT`, or `https://HOST:PORT` for TLS. Default: `QUORATE_HTTP`, or 127.0.0.1:7601. */
  address?: string;
  /** A bearer token. Default: `QUORATE_TOKEN`. */
  token?: string;
  /** A file with a bearer token, which is read for each request. Default: `QUORATE_TOKEN_FILE`. */
  tokenFile?: string;
  /** A file with the trusted CAs. Default: `QUORATE_TLS_CA`, or those of Node.js. */
  tlsCa?: string;
  /** A file with the client certificate. Default: `QUORATE_TLS_CERT`. */
  tlsCert?: string;
  /** A file with the key of the client certificate. Default: `QUORATE_TLS_KEY`. */
  tlsKey?: string;
  /** The name of this process in wait queues. Default: `QUORATE_CLIENT_NAME`, or the name of the script. */
  name?: string;
  /** Receives warnings, such as failed renewals and a shortened TTL. Default: `console.warn`. If it fails, `process.emitWarning` reports that. */
  onWarning?: (message: string) => void;
}

/** A number must be a safe integer. `42`, `42n` and `'42'` are the same key. */
export type LockKey = string | number | bigint;

/** The callback that runs under a lock, or as the leader. */
export type Work<T> = (lock: Lock) => T | PromiseLike<T>;

export interface LockOptions {
  /** How long to wait for another holder. Default: 3,000 for `lock`, and `Infinity` for `lead`. */
  waitMs?: number;
  /** How long the next holder waits if this process dies. Default: `QUORATE_LOCK_TTL_MS`, or 10,000. */
  ttlMs?: number;
  /** How long the lock is kept after work that was interrupted. Default: 500. Choose the time that a commit can take, or 0 if all writes are fenced. */
  releaseDelayMs?: number;
  /** Leaves the queue, and rejects with the signal's reason. It does not stop work that has started. */
  signal?: AbortSignal;
}

export interface LeadOptions extends LockOptions {
  /** The candidate's name. Default: the client's name, or `HOST-PID`. */
  name?: string;
  /** Where followers can reach the leader. */
  address?: string;
}

/** A lock or leadership. Its accessors read the clock, so they are correct directly after the event loop was blocked. */
export interface Lock {
  readonly path: string;
  /** The fencing token, which is larger than that of every earlier holder. It is a safe integer, but can exceed 32 bits. */
  readonly token: number;
  /** The TTL that the sidecar has granted, which can differ from the requested one. */
  readonly ttlMs: number;
  /** Aborts with a `LockError` when the lock is lost, and also aborts when it is released. Errors of its listeners become warnings. */
  readonly signal: AbortSignal;
  /** Whether the lock is held now. A lost lock stays lost. */
  readonly held: boolean;
  /** How long the lock is guaranteed without another renewal, or 0 if it is not held. */
  readonly remainingMs: number;
  /** Throws unless the lock is held. */
  check(): void;
}

export interface StartOptions {
  /** How long the first request is retried. Default: 10,000. Later requests are retried without a limit. */
  waitMs?: number;
}

/** The fields of `POST services/register`. */
export interface RegisterOptions extends StartOptions {
  /** Default: `[{ tcp: true }]`. */
  checks?: readonly Check[];
  id?: string;
  address?: string;
  tls?: boolean;
  zone?: string;
  weight?: number;
  tags?: readonly string[];
  metadata?: Record<string, string>;
}

/** A health check, as in `POST services/register`. The client renews a check that has `ttl_ms`. */
export interface Check {
  http?: string;
  tcp?: boolean;
  grpc?: string;
  ttl_ms?: number;
  [option: string]: string | number | boolean | undefined;
}

export interface Registration {
  /** The id of the instance. */
  readonly id: string;
  /** Deregisters this worker. A failure is reported as a warning. */
  close(): Promise<void>;
}

/** A local copy that is updated in the background. Reads send no request, and return the last known state during an outage. */
export interface View {
  /** Whether the latest request failed, or was answered by a sidecar without a quorum. */
  readonly stale: boolean;
  /** Calls `listener` for the current state and after each change, and reports its errors as warnings. Returns a function that removes it. */
  watch(listener: () => void): () => void;
  /** Like `watch`, but not for the current state. It therefore misses a change since an earlier read. */
  onChange(listener: () => void): () => void;
  /** Stops the updates. */
  close(): void;
}

export interface Service extends View {
  /** The instances that are up, sorted by id. */
  readonly instances: readonly Instance[];
  /** Chooses an instance at random, in proportion to its weight. Throws `QuorateError` with the code `no_instance`. */
  pick(): Instance;
}

export interface Instance {
  readonly service: string;
  readonly id: string;
  /** The base URL, such as `http://10.4.2.11:8080`. */
  readonly uri: string;
  readonly address: string | null;
  readonly port: number | null;
  readonly tls: boolean;
  readonly zone: string | null;
  readonly weight: number;
  readonly tags: readonly string[];
  readonly metadata: Readonly<Record<string, string>>;
}

export interface Election extends View {
  /** The current leader, if any. It can trail a change, so only `Client.lead` proves that this process leads. */
  readonly leader: Leader | undefined;
}

/** The leader of an election, as it has described itself. */
export interface Leader {
  readonly token: number;
  readonly name: string | null;
  readonly address: string | null;
  readonly host: string | null;
  readonly pid: number | null;
}

/**
 * The effective settings. Keys are relaxed: `max-pool-size`, `maxPoolSize` and `MAX_POOL_SIZE` are the same key.
 *
 * A getter throws `QuorateError` with the code `not_found` if the key is not set and there is no fallback, and with the
 * code `invalid` if the value does not have its type, has an unresolved placeholder, or is hidden by an ACL. Except for `get`
 * and `getRaw`, an empty value counts as not set.
 */
export interface Settings extends View {
  has(key: string): boolean;
  /** Returns the value, with its placeholders resolved. */
  get(key: string, fallback?: string): string;
  /** Returns the value as it is stored, for a program that expands `${...}` itself. */
  getRaw(key: string, fallback?: string): string;
  /** Parses `42`, `0xFF`, `#FF`, or a size such as `10MB` in powers of 1024. */
  getInt(key: string, fallback?: number): number;
  getFloat(key: string, fallback?: number): number;
  /** Parses `true`, `on`, `yes` and `1`, and their opposites. */
  getBool(key: string, fallback?: boolean): boolean;
  /** Parses `10s`, `PT10S` or a number of milliseconds. */
  getDurationMs(key: string, fallback?: number): number;
}

/** A failed operation. The message can contain paths and keys, so respond to a remote caller with `status` and `publicMessage`. */
export class QuorateError extends Error {
  constructor(code: string, message: string, details?: { cause?: unknown; reason?: string });
  /** A code of the HTTP API, `unreachable`, `no_instance`, `released` or the kind of a `LockError`. */
  readonly code: string;
  /**
   * Why work was interrupted: `expired`, `evicted`, `session_lost`, `permission_denied` or `unknown`. It is `aborted` if the
   * client was closed, or the lock of an enclosing call was lost.
   */
  readonly reason: string | undefined;
  /** 409 for `busy`, 503 for `unavailable` and `no_instance`, 504 for `interrupted`, and otherwise 500. */
  readonly status: number;
  readonly publicMessage: string;
}

/**
 * The variants of Rust's `LockError`. The work has started only if the kind is `interrupted`.
 *
 * - `busy`: another holder had the lock for the whole wait.
 * - `unavailable`: the sidecar or the ensemble could not grant the lock in time, or the client is closed.
 * - `interrupted`: the lock was lost during the work, which may have had some or all of its effects.
 * - `nested`: a callback that holds this lock started the call, and still held it after `waitMs`, or 3 seconds at most.
 *   Timer and I/O callbacks do not count.
 * - `rejected`: the request failed for a reason that needs an operator, such as a missing permission.
 */
export type LockErrorKind = 'busy' | 'unavailable' | 'interrupted' | 'nested' | 'rejected';

/** Work under the lock at `path` did not start, or was interrupted. */
export class LockError extends QuorateError {
  constructor(kind: LockErrorKind, path: string, problem: string, details?: { cause?: unknown; reason?: string });
  readonly kind: LockErrorKind;
  readonly path: string;
  /** Whether the work did not start, and a retry may succeed. It cannot once the client is closed. */
  readonly retryable: boolean;
}
