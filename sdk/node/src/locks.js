// Runs callbacks under locks, and stops them when the client closes.
//
// A call is enclosed by the held locks whose callbacks lead to it through promises. Node.js cannot detect whether they await
// the call. So the loss of an enclosing lock always interrupts it, and only time reveals that it waits for itself.

'use strict';

const { createHash } = require('node:crypto');
const { Operations, Renewals } = require('./channel.js');
const { PromiseContext } = require('./context.js');
const { LockError } = require('./errors.js');
const { isInterruption } = require('./interruption.js');
const { Lease } = require('./lease.js');
const { DELAY_MAX_MS, after, onAbort, pause } = require('./waiting.js');

/** @import * as api from '../index.js' */
/** @import { Target } from './lease.js' */
/** @import { Sidecar } from './sidecar.js' */
/** @typedef {{ waitMs: number, releaseDelayMs: number, signal: AbortSignal | undefined }} Options */

/** How long a result waits for the release, which then continues in the background. */
const RELEASE_WAIT_MS = 1000;
/** How long the report of a loss waits for the callback to stop. */
const STOP_WAIT_MS = 1000;
/** The longest wait for an enclosing lock. It equals the default wait, which it therefore never shortens. */
const NESTED_WAIT_MS = 3000;

class Locks {
  #sidecar;
  #transport;
  /** @type {PromiseContext<Lease[]>} The locks whose callbacks enclose the caller. */
  #enclosing = new PromiseContext();
  /** @type {Set<Promise<unknown>>} */
  #calls = new Set();
  /** @type {Set<Promise<unknown>>} */
  #releases = new Set();
  /** @type {Set<Promise<unknown>>} */
  #delayedReleases = new Set();
  // The steps of `close`, in order.
  #closing = new AbortController();
  #interrupting = new AbortController();
  #closed = new AbortController();

  /** @param {Sidecar} sidecar */
  constructor(sidecar) {
    this.#sidecar = sidecar;
    this.#transport = { sidecar, operations: new Operations(sidecar), renewals: new Renewals(sidecar) };
  }

  /**
   * @template T
   * @param {Target} target
   * @param {api.Work<T>} work
   * @param {Options} options
   * @returns {Promise<T>}
   */
  async run(target, work, options) {
    const { path, ttl_ms: ttlMs } = target;
    const { waitMs, releaseDelayMs } = options;
    if (typeof work !== 'function') throw new TypeError(`invalid callback for ${path}: expected a function`);
    if (!(Number.isSafeInteger(ttlMs) && ttlMs > 0 && typeof waitMs === 'number' && waitMs >= 0)) {
      throw new RangeError(`invalid ttlMs ${ttlMs} or waitMs ${waitMs} for ${path}: expected a positive number of milliseconds`);
    }
    if (!(typeof releaseDelayMs === 'number' && releaseDelayMs >= 0 && releaseDelayMs <= DELAY_MAX_MS)) {
      throw new RangeError(`invalid releaseDelayMs ${releaseDelayMs} for ${path}: expected 0 to ${DELAY_MAX_MS} milliseconds`);
    }
    const enclosing = this.#enclosing.current?.filter((outer) => outer.held) ?? [];
    return track(this.#calls, this.#call(target, work, options, enclosing));
  }

  /** @param {number} waitMs how long started work may continue */
  async close(waitMs) {
    this.#closing.abort();
    await pause(waitMs, Promise.allSettled(this.#calls));
    this.#interrupting.abort();
    await Promise.allSettled(this.#calls);
    await Promise.all(this.#delayedReleases);
    await pause(RELEASE_WAIT_MS, Promise.all(this.#releases));
    this.#closed.abort();
    await Promise.all(this.#releases);
  }

  /**
   * @template T
   * @param {Target} target
   * @param {api.Work<T>} work
   * @param {Options} options
   * @param {Lease[]} enclosing
   * @returns {Promise<T>}
   */
  async #call(target, work, { waitMs, releaseDelayMs, signal }, enclosing) {
    const { path } = target;
    const lease = new Lease(this.#transport, target);
    // A nested call is part of work that has started. A leader's work runs until it is interrupted.
    const stopsWaiting = enclosing.length > 0 && target.kind === 'lock' ? this.#interrupting : this.#closing;

    const waiting = new AbortController();
    const failIfNested = () => {
      if (enclosing.some((outer) => outer.path === path && outer.held)) {
        waiting.abort(new LockError('nested', path, 'the caller holds it already, and it is not reentrant'));
      }
    };
    const subscriptions = [
      after(enclosing.length > 0 ? NESTED_WAIT_MS : Infinity, failIfNested),
      onAbort(signal, () => waiting.abort(signal?.reason)),
      onAbort(stopsWaiting.signal, () => waiting.abort(new LockError('unavailable', path, 'the client is closed', { reason: 'aborted' }))),
      ...onLoss(enclosing, (loss) => waiting.abort(loss)),
    ];
    try {
      await lease.acquire(waitMs, waiting.signal);
      waiting.signal.throwIfAborted();
    } catch (error) {
      failIfNested();
      const failure = waiting.signal.aborted ? waiting.signal.reason : error;
      await this.#release(lease);
      throw failure;
    } finally {
      for (const unsubscribe of subscriptions) unsubscribe();
    }

    const interruptions = [
      onAbort(target.kind === 'election' ? this.#closing.signal : undefined, () => lease.resign('the client was closed')),
      onAbort(this.#interrupting.signal, () => lease.interrupt('aborted', 'the client was closed')),
      ...onLoss(enclosing, (loss) => lease.interrupt('aborted', `the enclosing work under ${loss.path} was interrupted`)),
    ];
    const lock = handle(lease);
    const result = this.#enclosing.run([...enclosing, lease], () => {
      lock.check();
      return work(lock);
    });
    // The reason of a signal can be any value, so any rejection after an abort may be due to it.
    const rejectedAsInterrupted = result.then(() => false, (error) => signal?.aborted || isInterruption(error));
    // The release waits for the callback even after a loss, because the sidecar may still keep others out.
    const finished = rejectedAsInterrupted.then(async (isRejected) => {
      lease.end();
      const isInterrupted = isRejected || lease.loss !== undefined;
      if (isInterrupted) for (const kept of [lease, ...enclosing]) kept.keepFor(releaseDelayMs);
      // An enclosing call then waits for the delay instead of this one, so that the delays of several locks overlap.
      const isCovered = isInterrupted && enclosing.some((outer) => !outer.hasEnded);
      await this.#releaseAfterWork(lease, isCovered);
    });
    await lease.stopped;
    for (const unsubscribe of interruptions) unsubscribe();
    if (!lease.hasEnded) await pause(STOP_WAIT_MS, rejectedAsInterrupted);
    const hasStopped = lease.hasEnded;
    if (hasStopped) await finished;
    else this.#sidecar.warn('overrun', `the work under ${path} continues without its lock; pass lock.signal to what it awaits`);
    if (!lease.loss) return result;
    const { loss } = lease;
    if (hasStopped) await result.catch((error) => { if (error !== loss && error?.cause !== loss) loss.cause = error; });
    throw loss;
  }

  /**
   * Releases the lock after its delay, if it has one. Resolves when the call may settle.
   * @param {Lease} lease
   * @param {boolean} isCovered whether another call waits for the delay
   */
  async #releaseAfterWork(lease, isCovered) {
    if (lease.delayMs === 0) return this.#release(lease);
    const released = track(this.#delayedReleases, lease.waitForDelay().then(() => this.#release(lease)));
    // A loss must be reported promptly.
    const isLost = lease.loss && lease.loss.reason !== 'aborted';
    if (!isLost && !isCovered) await released;
  }

  /** @param {Lease} lease */
  #release(lease) {
    // Work that outlasts `close` still releases its lock, but its retries must not keep the process alive.
    const signal = this.#closed.signal.aborted ? AbortSignal.timeout(RELEASE_WAIT_MS) : this.#closed.signal;
    return pause(RELEASE_WAIT_MS, track(this.#releases, lease.release(signal)));
  }
}

/**
 * Returns the path of a lock. This is a stored format, shared with Rust's `Locks`: programs that disagree would not
 * exclude each other.
 * @param {string} name
 * @param {[] | [unknown]} keys the key, if there is one
 */
function lockPath(name, ...keys) {
  if (typeof name !== 'string' || !name) throw new TypeError('invalid lock name: expected a string that is not empty');
  const root = name.startsWith('/') ? name : `/locks/${name}`;
  if (keys.length === 0) return root;
  const [key] = keys;
  // A larger number may have been rounded, and an unpaired surrogate has no UTF-8 form.
  if (!(typeof key === 'bigint' || Number.isSafeInteger(key) || (typeof key === 'string' && !/\p{Surrogate}/u.test(key)))) {
    throw new TypeError(`invalid key of type ${typeof key} for ${root}: expected a well-formed string, a safe integer or a bigint`);
  }
  const bytes = Buffer.from(String(key));
  const escape = (/** @type {string} */ byte) => `%${byte.charCodeAt(0).toString(16).toUpperCase().padStart(2, '0')}`;
  const node = bytes.length > 255
    ? `%sha256-${createHash('sha256').update(bytes).digest('hex')}`
    : bytes.toString('latin1').replace(/[^\w-]/g, escape) || '%';
  return `${root.replace(/\/$/, '')}/${node}`;
}

/**
 * @param {Lease} lease
 * @returns {api.Lock}
 */
function handle(lease) {
  return {
    path: lease.path, token: lease.token, ttlMs: lease.ttlMs,
    get signal() { return lease.signal; },
    get held() { return lease.held; },
    get remainingMs() { return lease.remainingMs(); },
    check: () => lease.check(),
  };
}

/**
 * Calls `callback` if an enclosing lock is lost, but not if it is released.
 * @param {Lease[]} enclosing
 * @param {(loss: LockError) => void} callback
 */
function onLoss(enclosing, callback) {
  return enclosing.map(({ signal }) => onAbort(signal, () => signal.reason instanceof LockError && callback(signal.reason)));
}

/**
 * Keeps a promise in the set until it settles.
 * @template T
 * @param {Set<Promise<unknown>>} pending
 * @param {Promise<T>} promise
 */
function track(pending, promise) {
  pending.add(promise);
  return promise.finally(() => pending.delete(promise));
}

exports.Locks = Locks;
exports.lockPath = lockPath;
