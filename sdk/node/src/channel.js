// Shares requests among the locks of a client.

'use strict';

const { AsyncResource } = require('node:async_hooks');
const { randomUUID } = require('node:crypto');
const { clearInterval, setImmediate, setInterval } = require('node:timers');
const { QuorateError, hasCode, messageOf } = require('./errors.js');
const { now, onAbort } = require('./waiting.js');

/** @import { Sidecar } from './sidecar.js' */

/**
 * @typedef {object} Operation
 * @property {'acquire' | 'release'} kind
 * @property {string} key
 * @property {unknown} item
 * @property {number} until
 * @property {boolean} isAlone whether it needs a request of its own, because it may have made another invalid
 * @property {boolean} isAccepted whether the request that carried it has succeeded
 * @property {(error: unknown, result?: { sent: number, result: any }) => void} settle
 */

/**
 * @typedef {object} Renewable
 * @property {string} id
 * @property {number} ttlMs
 * @property {number} deadline
 * @property {() => void} watchDeadline
 * @property {(grant: any, sent: number, received: number) => void} extend
 * @property {(reason: string) => void} lose
 */

/** The second request makes the sidecar respond to the first. */
const REQUESTS_MAX = 2;
/** How long a request waits for results, and how long it may take. */
const WAIT_MS = 5000;
const TIMEOUT_MS = 15_000;
/** This many acquisitions with the longest paths fit into a request. */
const OPERATIONS_MAX = 48;
/** This many renewals are below 16 KiB, which a sidecar accepts even while it is short of memory. */
const RENEWALS_MAX = 256;
/** Timers stop while the machine is suspended, so deadlines are checked this often. */
const TICK_MS = 100;

/** A sequence of `locks/batch` requests, each of which can carry the results of earlier ones. */
class Channel {
  requests = 0;
  #name = randomUUID();
  #abandoned = new AbortController();
  #sidecar;
  #nextRequest;
  #onTick;
  #isFlushDue = false;
  /** @type {NodeJS.Timeout | undefined} */
  #ticker;
  /** The channel outlives the context of its first caller, such as the span of a request. */
  #scope = new AsyncResource('QuorateChannel');

  /**
   * @param {Sidecar} sidecar
   * @param {() => Promise<void> | undefined} nextRequest
   * @param {() => void} onTick
   */
  constructor(sidecar, nextRequest, onTick) {
    this.#sidecar = sidecar;
    this.#nextRequest = nextRequest;
    this.#onTick = onTick;
  }

  /**
   * The ticks keep the process alive, and the requests do not.
   * @param {boolean} isBusy
   */
  setBusy(isBusy) {
    if (isBusy) {
      this.#ticker ??= this.#scope.runInAsyncScope(() => setInterval(this.#onTick, TICK_MS));
    } else {
      clearInterval(this.#ticker);
      this.#ticker = undefined;
    }
  }

  flushSoon() {
    if (this.#isFlushDue) return;
    this.#isFlushDue = true;
    this.#scope.runInAsyncScope(() => setImmediate(() => this.#flush()));
  }

  #flush() {
    this.#isFlushDue = false;
    for (let request; this.requests < REQUESTS_MAX && (request = this.#nextRequest());) {
      this.requests++;
      void request.then(() => {
        this.requests--;
        this.flushSoon();
      });
    }
  }

  /** Abandons the channel after a failed request, whose response may have had the results of any other. */
  restart() {
    this.#abandoned.abort();
    [this.#name, this.#abandoned] = [randomUUID(), new AbortController()];
  }

  /**
   * Resolves without a response if the channel is abandoned meanwhile.
   * @param {object} body
   * @param {number} timeoutMs
   * @param {boolean} isRenewal
   */
  async send(body, timeoutMs, isRenewal) {
    const { signal } = this.#abandoned;
    try {
      const reply = await this.#sidecar.request('locks/batch', { channel: this.#name, ...body }, timeoutMs, signal, { isShared: true, isRenewal });
      return signal.aborted ? undefined : reply;
    } catch (error) {
      if (signal.aborted) return undefined;
      throw hasCode(error, 'not_found') ? this.#sidecar.tooOld() : error;
    }
  }
}

/** Acquires and releases. */
class Operations {
  #sidecar;
  #channel;
  /** @type {Map<string, Operation>} */
  #queued = new Map();
  /** @type {Map<string, Operation>} */
  #sent = new Map();
  #generation = '';

  /** @param {Sidecar} sidecar */
  constructor(sidecar) {
    this.#sidecar = sidecar;
    this.#channel = new Channel(sidecar, () => this.#nextRequest(), () => this.#expire());
  }

  /**
   * Fails like a single request. Resolves with the result, and the time from which its deadline counts.
   * @param {Operation['kind']} kind
   * @param {string} id
   * @param {unknown} item
   * @param {number} until
   * @param {AbortSignal} signal
   * @returns {Promise<{ sent: number, result: any }>}
   */
  call(kind, id, item, until, signal) {
    return new Promise((resolve, reject) => {
      const key = kind + id;
      let unsubscribe = () => {};
      /** @type {Operation} */
      const operation = {
        kind, key, item, until, isAlone: false, isAccepted: false,
        settle: (error, result) => {
          unsubscribe();
          for (const table of [this.#queued, this.#sent]) if (table.get(key) === operation) table.delete(key);
          this.#channel.setBusy(this.#queued.size + this.#sent.size > 0);
          if (result) resolve(result);
          else reject(error);
        },
      };
      this.#queued.set(key, operation);
      this.#channel.setBusy(true);
      this.#channel.flushSoon();
      unsubscribe = onAbort(signal, () => this.#giveUp(operation, signal.reason));
    });
  }

  /**
   * @param {Operation} operation
   * @param {unknown} cause
   */
  #giveUp(operation, cause) {
    operation.settle(this.#sidecar.noResponse('locks/batch', cause, this.#sent.has(operation.key) ? 'outcome_unknown' : 'unreachable'));
  }

  #expire() {
    const time = now();
    for (const operation of [...this.#queued.values(), ...this.#sent.values()]) {
      if (operation.until <= time) this.#giveUp(operation, 'timed out');
    }
  }

  #nextRequest() {
    if (this.#queued.size === 0 && (this.#channel.requests > 0 || this.#sent.size === 0)) return undefined;
    const first = this.#queued.values().take(OPERATIONS_MAX).toArray();
    const alone = first.find((operation) => operation.isAlone);
    return this.#exchange(alone ? [alone] : first);
  }

  /** @param {Operation[]} batch */
  async #exchange(batch) {
    const sent = now();
    const body = { wait_ms: WAIT_MS, acquire: /** @type {unknown[]} */ ([]), release: /** @type {unknown[]} */ ([]) };
    for (const operation of batch) {
      this.#queued.delete(operation.key);
      this.#sent.set(operation.key, operation);
      body[operation.kind].push(operation.item);
    }
    try {
      const reply = await this.#channel.send(body, TIMEOUT_MS, false);
      if (!reply) return;
      for (const result of reply.acquired) this.#sent.get(`acquire${result.id}`)?.settle(undefined, { sent, result });
      for (const result of reply.released) this.#sent.get(`release${result.id}`)?.settle(undefined, { sent, result });
      for (const failure of reply.failed) this.#sent.get(failure.operation + failure.id)?.settle(errorOf(failure));
      this.#accept(batch, reply.generation);
    } catch (error) {
      this.#fail(batch, error);
    }
  }

  /**
   * @param {Operation[]} batch
   * @param {string} generation
   */
  #accept(batch, generation) {
    for (const operation of generation === this.#generation ? [] : this.#sent.values()) {
      if (operation.isAccepted) operation.settle(new QuorateError('outcome_unknown', 'the sidecar has dropped a request during a pause or a restart'));
    }
    this.#generation = generation;
    for (const operation of batch) operation.isAccepted = true;
  }

  /**
   * @param {Operation[]} batch
   * @param {unknown} error
   */
  #fail(batch, error) {
    const isRejected = hasCode(error, 'invalid', 'too_large');
    for (const operation of batch) {
      if (isRejected && batch.length > 1 && this.#sent.get(operation.key) === operation) {
        operation.isAlone = true;
        this.#sent.delete(operation.key);
        this.#queued.set(operation.key, operation);
      } else {
        operation.settle(error);
      }
    }
    // Operations that the sidecar cannot parse do not reach the channel.
    if (isRejected && batch.length > 0) return;
    // If this request was not sent, the other one reports its own outcome.
    const wasSent = !hasCode(error, 'unreachable');
    if (wasSent) this.#channel.restart();
    const unknown = hasCode(error, 'unauthenticated') ? error : new QuorateError('outcome_unknown', messageOf(error), { cause: error });
    for (const operation of this.#sent.values()) if (wasSent || operation.isAccepted) operation.settle(unknown);
  }
}

/** Renews, and waits for losses. It has its own requests, so that no burst of acquisitions delays it. */
class Renewals {
  #sidecar;
  #channel;
  /** @type {Map<string, { lease: Renewable, renewAt: number, leewayMs: number }>} A renewal is early by up to `leewayMs`, to share a request. */
  #leases = new Map();
  /** @type {Set<Renewable>} */
  #due = new Set();
  #isWatching = false;
  #failures = 0;

  /** @param {Sidecar} sidecar */
  constructor(sidecar) {
    this.#sidecar = sidecar;
    this.#channel = new Channel(sidecar, () => this.#nextRequest(), () => this.#tick());
  }

  /**
   * @param {Renewable} lease
   * @param {number} time the current time
   */
  add(lease, time) {
    // Short work needs no renewal.
    this.#leases.set(lease.id, { lease, renewAt: time + TICK_MS / 2, leewayMs: 0 });
    this.#channel.setBusy(true);
    if (lease.deadline - time > 4 * TICK_MS) return;
    this.renewNow(lease);
    lease.watchDeadline();
  }

  /** @param {Renewable} lease */
  remove(lease) {
    this.#leases.delete(lease.id);
    this.#due.delete(lease);
    this.#channel.setBusy(this.#leases.size > 0);
  }

  /** @param {Renewable} lease */
  renewNow(lease) {
    this.#due.add(lease);
    this.#channel.flushSoon();
  }

  #tick() {
    const time = now();
    const isDue = this.#leases.values().some(({ renewAt }) => renewAt <= time);
    for (const entry of this.#leases.values()) {
      const { lease } = entry;
      const remaining = lease.deadline - time;
      if (remaining <= 2 * TICK_MS) lease.watchDeadline();
      if (remaining <= 0) {
        this.remove(lease);
      } else if (isDue && entry.renewAt - entry.leewayMs <= time) {
        // A longer period would leave less of the TTL for a restart of the sidecar, or for a blocked event loop.
        const periodMs = Math.min(lease.ttlMs / 10, remaining / 3);
        [entry.renewAt, entry.leewayMs] = [time + periodMs - TICK_MS / 2, periodMs / 2];
        this.renewNow(lease);
      }
    }
  }

  #nextRequest() {
    const due = this.#due.values().take(RENEWALS_MAX).toArray();
    if (due.length > 0) {
      for (const lease of due) this.#due.delete(lease);
      // The timeout leaves time for a retry on a new connection.
      return this.#exchange({ renew: due.map(({ id }) => id) }, Math.max(Math.min(...due.map(({ ttlMs }) => ttlMs)) / 2, 1000));
    }
    const isWaitDue = this.#isWatching && this.#leases.size > 0 && this.#channel.requests === 0;
    return isWaitDue ? this.#exchange({ wait_ms: WAIT_MS }, TIMEOUT_MS) : undefined;
  }

  /**
   * @param {object} body
   * @param {number} timeoutMs
   */
  async #exchange(body, timeoutMs) {
    const sent = now();
    try {
      const reply = await this.#channel.send(body, timeoutMs, true);
      if (!reply) return;
      const received = now();
      for (const grant of reply.renewed) this.#leases.get(grant.id)?.lease.extend(grant, sent, received);
      for (const failure of reply.failed) this.#report(failure);
      [this.#isWatching, this.#failures] = [true, 0];
    } catch (error) {
      this.#retry(error);
    }
  }

  /** @param {any} failure */
  #report(failure) {
    const lease = this.#leases.get(failure.id)?.lease;
    if (!lease) return;
    const error = errorOf(failure);
    if (error.code !== 'lock_lost') return this.#sidecar.warn(error.code, `retrying: ${error.message}`);
    this.remove(lease);
    lease.lose(error.reason ?? 'unknown');
  }

  /** @param {unknown} error */
  #retry(error) {
    this.#channel.restart();
    this.#isWatching = false;
    this.#due.clear();
    if (this.#leases.size === 0) return;
    const renewAt = now() + this.#sidecar.retryDelayMs(error, this.#failures++) - TICK_MS / 2;
    for (const entry of this.#leases.values()) entry.renewAt = renewAt;
  }
}

/** @param {{ error: { code: string, error: string, reason?: string } }} failure */
function errorOf({ error }) {
  return new QuorateError(error.code, error.error, { reason: error.reason });
}

exports.Operations = Operations;
exports.Renewals = Renewals;
