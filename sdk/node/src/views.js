// Local copies of services and elections, which blocking queries keep current.

'use strict';

const { isDeepStrictEqual } = require('node:util');
const { callLater } = require('./callbacks.js');
const { QuorateError, messageOf } = require('./errors.js');
const { exact } = require('./sidecar.js');
const { pause } = require('./waiting.js');

/** @import * as api from '../index.js' */
/** @import { Sidecar } from './sidecar.js' */

const POLL_WAIT_MS = 20_000;
const RESPONSE_MS = 10_000;
/** The pause after more than a single change, which limits the processor time that constant changes can take from renewals. */
const BUSY_PAUSE_MS = 50;

/**
 * @template State
 * @typedef {object} Source
 * @property {string} route
 * @property {string} field
 * @property {string} [key] the field by which the items are sorted, if the route can return only the changes
 * @property {boolean} [isAtomic] whether all pages must belong to the same state, which a large service may never keep for long enough
 * @property {(item: any) => any} [parse]
 * @property {(items: any[]) => State} combine
 */

/** @template State */
class View {
  #sidecar;
  #source;
  #query;
  #onClose = () => {};
  #state;
  #isStale = true;
  /** @type {{ index: number, since?: string } | undefined} */
  #position;
  /** @type {string[]} */
  #keys = [];
  /** @type {any[]} */
  #items = [];
  /** @type {Set<() => void>} */
  #listeners = new Set();
  #stop = new AbortController();

  /**
   * @param {Sidecar} sidecar
   * @param {Source<State>} source
   * @param {Record<string, string | undefined>} query
   */
  constructor(sidecar, source, query) {
    if (typeof query.at !== 'string') throw new TypeError(`invalid name of type ${typeof query.at}: expected a string`);
    this.#sidecar = sidecar;
    this.#source = source;
    this.#query = query;
    this.#state = source.combine([]);
  }

  get stale() {
    return this.#isStale || this.#stop.signal.aborted;
  }

  /** @protected */
  get name() {
    return this.#query.at;
  }

  /** @protected */
  get state() {
    return this.#state;
  }

  /**
   * Adds what must be kept of the current state to a new one.
   * @protected
   * @type {(state: State, page: any) => State}
   */
  merge(state) {
    return state;
  }

  /**
   * @param {number} waitMs
   * @param {() => void} onClose
   */
  async start(waitMs, onClose) {
    this.#onClose = onClose;
    await this.#sidecar.retry(waitMs, this.#stop.signal, () => this.#refresh());
    void this.#follow();
  }

  /** @param {() => void} listener */
  onChange(listener) {
    this.#listeners.add(listener);
    return () => void this.#listeners.delete(listener);
  }

  /** @param {() => void} listener */
  watch(listener) {
    this.#notify(listener);
    return this.onChange(listener);
  }

  /** @param {() => void} listener */
  #notify(listener) {
    // A listener that rejects a mistyped setting must not stop every replica.
    callLater(listener, (error) => this.#sidecar.warn('listener', `a listener of ${this.name} failed: ${messageOf(error)}`));
  }

  close() {
    this.#stop.abort();
    this.#listeners.clear();
    this.#onClose();
  }

  async #follow() {
    const { signal } = this.#stop;
    for (let failures = 0; !signal.aborted;) {
      try {
        const page = await this.#refresh();
        failures = 0;
        if (!page.removed || page[this.#source.field].length + page.removed.length > 1) await pause(BUSY_PAUSE_MS, signal);
      } catch (error) {
        // An index means nothing to a restarted sidecar.
        [this.#position, this.#isStale] = [undefined, true];
        await this.#sidecar.backOff(error, failures++, signal);
      }
    }
  }

  /** Returns the first page. */
  async #refresh() {
    const { field, key, isAtomic, combine } = this.#source;
    let first = await this.#read(this.#position ? { ...this.#position, wait_ms: this.#isStale ? 1000 : POLL_WAIT_MS } : {});
    if (key && !first.cursor) throw this.#sidecar.tooOld();
    let [page, items] = [first, first[field]];
    while (page.next) {
      page = await this.#read({ after: page.next });
      if (isAtomic && page.index !== first.index) [first, items] = [page = await this.#read({}), []];
      items = items.concat(page[field]);
    }
    if (!first.removed || first.index !== this.#position?.index) {
      this.#apply(items, first.removed);
      const state = this.merge(combine(this.#items), first);
      const isChanged = this.#listeners.size > 0 && !isDeepStrictEqual(state, this.#state);
      if (isChanged) for (const listener of this.#listeners) this.#notify(listener);
      this.#state = state;
    }
    // If a later page was newer, the next request returns immediately.
    [this.#position, this.#isStale] = [{ index: first.index, since: first.cursor }, first.stale_ms > 0];
    return first;
  }

  /**
   * Replaces all items, or only the changed ones.
   * @param {any[]} items
   * @param {string[] | undefined} removed
   */
  #apply(items, removed) {
    const { key = '', parse = (/** @type {unknown} */ item) => item } = this.#source;
    if (!removed) {
      [this.#keys, this.#items] = [items.map((item) => item[key]), items.map(parse)];
      return;
    }
    for (const [name, item] of [...items.map((one) => [one[key], one]), ...removed.map((one) => [one])]) {
      const at = insertionPoint(this.#keys, name);
      const count = this.#keys[at] === name ? 1 : 0;
      this.#keys.splice(at, count, ...(item ? [name] : []));
      this.#items.splice(at, count, ...(item ? [parse(item)] : []));
    }
  }

  /** @param {{ index?: number, since?: string, wait_ms?: number, after?: string }} parameters */
  #read(parameters) {
    const given = Object.entries({ ...this.#query, ...parameters }).filter(([, value]) => value !== undefined);
    const query = new URLSearchParams(Object.fromEntries(given.map(([name, value]) => [name, String(value)])));
    return this.#sidecar.request(`${this.#source.route}?${query}`, undefined, (parameters.wait_ms ?? 0) + RESPONSE_MS, this.#stop.signal);
  }
}

/** @extends {View<readonly api.Instance[]>} */
class Service extends View {
  static source = { route: 'instances', field: 'instances', key: 'id', combine: (/** @type {api.Instance[]} */ items) => Object.freeze([...items]) };

  get instances() {
    return this.state;
  }

  pick() {
    let rest = Math.random() * this.state.reduce((sum, instance) => sum + instance.weight, 0);
    const picked = this.state.find((instance) => (rest -= instance.weight) < 0);
    if (picked) return picked;
    throw new QuorateError('no_instance', `cannot pick an instance of ${this.name}: none is up`);
  }
}

/** @extends {View<api.Leader | undefined>} */
class Election extends View {
  static source = {
    route: 'locks',
    field: 'locks',
    /** @param {{ queue: (api.Leader & { holds: boolean })[] }[]} locks */
    combine(locks) {
      const entry = locks[0]?.queue.find(({ holds }) => holds);
      return entry && { token: exact(entry.token), name: entry.name, address: entry.address, host: entry.host, pid: entry.pid };
    },
  };

  get leader() {
    return this.state;
  }
}

/**
 * Searches sorted keys. They are names of nodes, which have no surrogates, so their order is the same as in UTF-8.
 * @param {string[]} keys
 * @param {string} key
 */
function insertionPoint(keys, key) {
  let [low, high] = [0, keys.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (keys[middle] < key) low = middle + 1;
    else high = middle;
  }
  return low;
}

exports.View = View;
exports.Service = Service;
exports.Election = Election;
