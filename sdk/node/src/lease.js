// The lock protocol: one acquisition, its renewals and its release.
//
// The deadline counts from when a request was sent. Every accessor compares it with the clock, because timers run late
// after the event loop was blocked. A lost lock stays lost.

'use strict';

const { randomUUID } = require('node:crypto');
const { guardListeners } = require('./callbacks.js');
const { LockError, QuorateError, hasCode, messageOf } = require('./errors.js');
const { exact } = require('./sidecar.js');
const { after, now } = require('./waiting.js');

/** @import { Operations, Renewals } from './channel.js' */
/** @import { Sidecar } from './sidecar.js' */
/** @typedef {{ sidecar: Sidecar, operations: Operations, renewals: Renewals }} Transport */
/** @typedef {{ path: string, kind: 'lock' | 'election', ttl_ms: number, holder: object }} Target */

/** Stands for a wait without a limit. */
const WAIT_MAX_MS = 1e12;
/** How long a call that does not wait for another holder still waits for the sidecar. */
const TRY_WITHIN_MS = 3000;

class Lease {
  token = 0;
  ttlMs;
  /** @type {LockError | undefined} */
  loss;
  /** Whether the work has settled. */
  hasEnded = false;
  id = randomUUID();
  deadline = 0;
  #sidecar;
  #operations;
  #renewals;
  #target;
  #mayBeQueued = false;
  #keptUntil = 0;
  #workEndedAt = Infinity;
  #hasOutlastedWork = false;
  #isRenewed = false;
  #cancelTimer = () => {};
  /** @type {AbortController | undefined} It is expensive, so it is created for work that uses it. */
  #work;
  /** @type {QuorateError | undefined} */
  #released;
  #isStopped = false;
  /** @type {PromiseWithResolvers<void>} */
  #stopped = Promise.withResolvers();

  /**
   * @param {Transport} transport
   * @param {Target} target
   */
  constructor({ sidecar, operations, renewals }, target) {
    this.#sidecar = sidecar;
    this.#operations = operations;
    this.#renewals = renewals;
    this.#target = target;
    this.ttlMs = target.ttl_ms;
  }

  /** Aborts when the work must stop, or has ended. */
  get signal() {
    if (this.#work) return this.#work.signal;
    const { signal } = this.#work = new AbortController();
    /** @param {'aborted' | 'reason' | 'throwIfAborted'} name */
    const checked = (name) => ({ get: () => (this.remainingMs(), Reflect.get(AbortSignal.prototype, name, signal)) });
    Object.defineProperties(signal, { aborted: checked('aborted'), reason: checked('reason'), throwIfAborted: checked('throwIfAborted') });
    guardListeners(signal, (error) => this.#sidecar.warn('abort', `an abort listener of ${this.path} failed: ${messageOf(error)}`));
    if (this.loss || this.hasEnded) this.#work.abort(this.#abortReason());
    return signal;
  }

  /** Resolves when the renewals stop, which is later than `signal` after `resign`. */
  get stopped() {
    return this.#stopped.promise;
  }

  get path() {
    return this.#target.path;
  }

  get held() {
    return this.remainingMs() > 0;
  }

  /** How long the release must still wait. */
  get delayMs() {
    return this.#keptUntil && Math.max(this.#keptUntil - now(), 0);
  }

  /** Returns 0 unless the lock is held, and reports the loss if the deadline has passed. */
  remainingMs() {
    const remaining = this.#checkDeadline();
    return this.loss ? 0 : remaining;
  }

  /** Throws the reason of `signal` unless the lock is held. */
  check() {
    if (!this.held) throw this.#abortReason();
  }

  /**
   * Waits for the grant, and starts the renewals. Afterwards, call `release` whatever the result.
   * @param {number} waitMs
   * @param {AbortSignal} signal
   */
  async acquire(waitMs, signal) {
    const { path } = this.#target;
    let sent = now();
    const [until, giveUpAt] = [sent + waitMs, sent + (waitMs || TRY_WITHIN_MS)];
    for (let failures = 0; ; failures++, sent = now()) {
      signal.throwIfAborted();
      try {
        return await this.#requestGrant(Math.max(until - sent, 0), Math.max(giveUpAt, sent) + 2000, signal);
      } catch (cause) {
        signal.throwIfAborted();
        const failed = now();
        // The sidecar's clock may run faster than this one.
        if (hasCode(cause, 'lock_busy') && failed + 100 >= until) {
          throw new LockError('busy', path, `another holder still has it after ${waitMs} ms; retry, or wait longer`);
        }
        if (hasCode(cause, 'lock_lost')) [this.id, this.#mayBeQueued] = [randomUUID(), false];
        const isTemporary = this.#sidecar.isTemporary(cause) || hasCode(cause, 'lock_busy', 'lock_lost');
        if (!isTemporary || failed >= giveUpAt) {
          const kind = isTemporary && !hasCode(cause, 'unauthenticated') ? 'unavailable' : 'rejected';
          throw new LockError(kind, path, messageOf(cause).replace(/^cannot acquire ".*?": /, ''), { cause });
        }
        if (failed - sent > 5000) failures = 0;
        await this.#sidecar.backOff(cause, failures, signal);
      }
    }
  }

  /** Stops the renewals. Work that continues anyway sees the lock as not held. */
  end() {
    this.remainingMs();
    this.hasEnded = true;
    this.#stop();
  }

  /**
   * Delays the release until at least `ms` from now.
   * @param {number} ms
   */
  keepFor(ms) {
    this.#keptUntil = Math.max(this.#keptUntil, now() + ms);
  }

  /** Waits until the release is due, and renews the lock meanwhile, because the delay can outlast the deadline. Never rejects. */
  async waitForDelay() {
    // Without proof that the lock has outlasted the work, a loss that is reported during the delay may have happened earlier.
    this.#workEndedAt = now();
    this.#renewals.add(this, this.#workEndedAt);
    // A sidecar notices no eviction directly after the grant, so the first renewal is not brought forward.
    if (this.#isRenewed) this.#renewals.renewNow(this);
    await new Promise((resolve) => after(this.delayMs, () => resolve(undefined)));
  }

  /**
   * @param {{ token: number, valid_for_ms: number }} grant
   * @param {number} sent
   * @param {number} received
   */
  extend(grant, sent, received) {
    if (grant.token !== this.token) return;
    this.#isRenewed = true;
    this.#hasOutlastedWork ||= sent >= this.#workEndedAt;
    if (received < this.deadline) this.deadline = Math.max(this.deadline, sent + grant.valid_for_ms);
  }

  /**
   * Interrupts the work but continues the renewals, so that no successor starts while the work is stopping.
   * @param {string} problem
   */
  resign(problem) {
    this.loss ??= new LockError('interrupted', this.#target.path, problem, { reason: 'aborted' });
    this.#work?.abort(this.loss);
  }

  /**
   * Treats the lock as lost.
   * @param {string} reason
   * @param {string} problem
   */
  interrupt(reason, problem) {
    this.loss ??= new LockError('interrupted', this.#target.path, problem, { reason });
    this.#stop();
  }

  /**
   * Releases the lock or leaves the queue. Never rejects.
   * @param {AbortSignal} signal
   */
  async release(signal) {
    this.#stop();
    if (!this.#mayBeQueued) return;
    let attempts = 0;
    try {
      const { result } = await this.#sidecar.retry(this.ttlMs, signal, () => {
        attempts++;
        return this.#operations.call('release', this.id, this.id, now() + this.ttlMs / 2, signal);
      });
      // Within the deadline, this is a loss that no renewal has reported yet, such as an eviction.
      if (!result.held && attempts === 1 && now() < this.deadline) this.lose('unknown');
    } catch (error) {
      this.#sidecar.warn('release', `cannot release ${this.#target.path}, which is left to expire: ${messageOf(error)}`);
    }
  }

  /**
   * @param {number} waitMs
   * @param {number} until
   * @param {AbortSignal} signal
   */
  async #requestGrant(waitMs, until, signal) {
    const wasQueued = this.#mayBeQueued;
    const body = { ...this.#target, id: this.id, wait_ms: Math.ceil(Math.min(waitMs, WAIT_MAX_MS)) };
    this.#mayBeQueued = true;
    const { sent, result: grant } = await this.#operations.call('acquire', this.id, body, until, signal).catch((error) => {
      // A request that waits can also fail with 401, when its token is revoked.
      this.#mayBeQueued = hasCode(error, 'outcome_unknown', 'unauthenticated') || (wasQueued && !hasCode(error, 'lock_busy'));
      throw error;
    });
    this.token = exact(grant.token);
    const time = now();
    if (sent + grant.valid_for_ms - time < grant.ttl_ms / 10) {
      throw new QuorateError('unavailable', 'the grant arrived too late to be used');
    }
    if (grant.ttl_ms < this.ttlMs) {
      this.#sidecar.warn('ttl', `the sidecar shortened the TTL of ${this.#target.path} from ${this.ttlMs} ms to ${grant.ttl_ms} ms`);
    }
    [this.deadline, this.ttlMs] = [sent + grant.valid_for_ms, grant.ttl_ms];
    this.#renewals.add(this, time);
  }

  /** Returns how long the sidecar still keeps others out, or 0 once the renewals have stopped. */
  #checkDeadline() {
    if (this.#isStopped) return 0;
    const remaining = this.deadline - now();
    if (remaining <= 0) this.lose('expired');
    return Math.max(remaining, 0);
  }

  /** Reports the loss exactly at a deadline that is near. */
  watchDeadline() {
    this.#cancelTimer();
    const remaining = this.#checkDeadline();
    if (remaining > 0) this.#cancelTimer = after(remaining, () => this.watchDeadline());
  }

  /** @param {string} reason */
  lose(reason) {
    // A loss after the work does not affect it. `end` has reported any earlier expiry.
    if (this.#hasOutlastedWork || (this.hasEnded && reason === 'expired')) return;
    this.interrupt(reason, `the lock was lost (${reason})`);
  }

  #abortReason() {
    return this.loss ?? (this.#released ??= new QuorateError('released', `the lock ${this.path} was released`));
  }

  #stop() {
    this.#cancelTimer();
    this.#renewals.remove(this);
    this.#isStopped = true;
    this.#stopped.resolve();
    this.#work?.abort(this.#abortReason());
  }
}

exports.Lease = Lease;
