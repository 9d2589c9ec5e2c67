// Times a workload in the Node.js driver, and reports it to scripts/width.

import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';

/** @import { View } from '../../sdk/node/index.js' */

const DURATION_MS = Number(process.env.DURATION_MS);
const IDLE_MS = Number(process.env.IDLE_MS);
const CHANGES = Number(process.env.WIDTH_CHANGES);
const PAUSE_MS = Number(process.env.WIDTH_PAUSE_MS);
// Lets the requests that follow an acquisition finish.
const SETTLE_MS = 500;

/**
 * Calls `step` from concurrent callers, with a new number each time.
 * @param {number} callers
 * @param {(number: number, caller: number) => Promise<unknown>} step
 */
export async function repeat(callers, step) {
  let calls = 0;
  /** @param {number} durationMs */
  const runFor = async (durationMs) => {
    const callsBefore = calls;
    const started = performance.now();
    const loops = Array.from({ length: callers }, async (_, caller) => {
      do {
        await step(calls++, caller);
      } while (performance.now() - started < durationMs);
    });
    await Promise.all(loops);
    return { items: calls - callsBefore, elapsedMs: performance.now() - started };
  };
  await runFor(DURATION_MS / 2);
  await measure(() => runFor(DURATION_MS));
}

/** Measures a period in which the program does nothing. Each second is an item. */
export async function idle() {
  await sleep(SETTLE_MS);
  await measure(() => sleep(IDLE_MS, { items: IDLE_MS / 1000, elapsedMs: IDLE_MS }));
}

/**
 * Requests single changes, and waits until the view has each.
 * @param {View} view
 * @param {(number: number) => boolean} isShown
 */
export async function changes(view, isShown) {
  await sleep(PAUSE_MS);
  await measure(async () => {
    let elapsedMs = 0;
    for (let number = 1; number <= CHANGES; number++) {
      const shown = Promise.withResolvers();
      const unsubscribe = view.onChange(() => {
        if (isShown(number)) shown.resolve(undefined);
      });
      const started = performance.now();
      console.log(`change ${number}`);
      await shown.promise;
      elapsedMs += performance.now() - started;
      unsubscribe();
      await sleep(PAUSE_MS);
    }
    return { items: CHANGES, elapsedMs };
  });
}

/** @param {() => Promise<{ items: number, elapsedMs: number }>} work */
async function measure(work) {
  await report('start');
  const cpuAtStart = process.cpuUsage();
  const { items, elapsedMs } = await work();
  const cpu = process.cpuUsage(cpuAtStart);
  await report(`stop ${items} ${elapsedMs / 1e3} ${(cpu.user + cpu.system) / 1e6}`);
}

/** @param {string} line */
async function report(line) {
  console.log(line);
  await once(process.stdin, 'data');
}
