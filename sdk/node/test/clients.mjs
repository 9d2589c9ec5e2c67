// Clients and holders that end with their test.

import { once } from 'node:events';
import { Client } from 'quorate';
import { until } from './harness.mjs';

/** @import { TestContext } from 'node:test' */
/** @import { ClientOptions, Lock, LockOptions } from 'quorate' */

/** Options under which a loaded machine neither fails to grant a lock nor loses it. */
export const PATIENT = { waitMs: 60_000, ttlMs: 40_000 };

/**
 * @param {TestContext} t
 * @param {{ address: string }} sidecar
 * @param {ClientOptions} [options]
 */
export function connect(t, { address }, options) {
  /** @type {string[]} */
  const warnings = [];
  const client = new Client({ address, onWarning: (message) => warnings.push(message), ...options });
  t.after(() => client.close({ waitMs: 0 }));
  return Object.assign(client, { warnings });
}

/**
 * Holds a lock until it is lost or `finish` is called.
 * @param {Client} client
 * @param {string} name
 * @param {LockOptions} [options]
 */
export async function hold(client, name, options) {
  /** @type {Lock | undefined} */
  let granted;
  const finished = new AbortController();
  const result = client.lock(name, async (lock) => {
    granted = lock;
    await Promise.race([once(finished.signal, 'abort'), once(lock.signal, 'abort')]);
  }, { ...PATIENT, ...options });
  const lock = await Promise.race([until(`${name} is granted`, () => granted), result]);
  return { lock: /** @type {Lock} */ (lock), result, finish: () => (finished.abort(), result) };
}
