// Timers and abort listeners that leave nothing behind.

'use strict';

/** The longest delay of `setTimeout`, which fires immediately for a longer one. */
const DELAY_MAX_MS = 2 ** 31 - 1;

/** @type {WeakMap<AbortSignal, Set<() => void>>} */
const subscribers = new WeakMap();

/** @this {AbortSignal} */
function notify() {
  for (const callback of subscribers.get(this) ?? []) callback();
}

/**
 * Calls `callback` when the signal aborts, or now if it has. All callbacks of a signal share one listener, because
 * Node.js warns about more than ten.
 * @param {AbortSignal | undefined} signal
 * @param {() => void} callback
 * @returns {() => void} a function that unsubscribes
 */
function onAbort(signal, callback) {
  if (signal?.aborted) callback();
  if (!signal || signal.aborted) return () => {};
  const callbacks = subscribers.get(signal) ?? new Set();
  subscribers.set(signal, callbacks.add(callback));
  signal.addEventListener('abort', notify);
  return () => {
    callbacks.delete(callback);
    if (callbacks.size === 0) signal.removeEventListener('abort', notify);
  };
}

/**
 * Like `setTimeout`, but also for `Infinity`.
 * @param {number} ms
 * @param {() => void} callback
 */
function after(ms, callback) {
  return ms > DELAY_MAX_MS ? undefined : setTimeout(callback, Math.max(0, ms));
}

/**
 * Resolves after `ms`, or as soon as the signal aborts or the promise settles.
 * @param {number} ms
 * @param {AbortSignal | Promise<unknown>} until
 */
async function pause(ms, until) {
  let timer, unsubscribe = () => {};
  await new Promise((resolve) => {
    const wake = () => resolve(undefined);
    timer = after(ms, wake);
    if (until instanceof Promise) until.then(wake, wake);
    else unsubscribe = onAbort(until, wake);
  });
  clearTimeout(timer);
  unsubscribe();
}

module.exports = { onAbort, after, pause };
