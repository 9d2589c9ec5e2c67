// The Node.js contender of contention.mjs, which describes its arguments and output.

import { existsSync, readFileSync, readSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, LockError } from 'quorate';

const [key, commands, ttlMs] = process.argv.slice(2);
const micros = () => process.hrtime.bigint() / 1000n;
const print = (/** @type {string} */ line) => writeSync(1, `${line}\n`);

/** @param {import('quorate').Lock} lock */
async function work(lock) {
  const file = join(commands, `${lock.token}`);
  for (;; await sleep(20, 0, { signal: lock.signal })) {
    const command = existsSync(file) && readFileSync(file, 'utf8');
    if (command === 'block') {
      print(`blocked ${lock.token}`);
      readSync(0, Buffer.alloc(1));
    }
    const [before, isHeld, after] = [micros(), !lock.signal.aborted || lock.held, micros()];
    print(`${isHeld ? 'held' : 'unheld'} ${lock.token} ${before} ${after}`);
    if (command) return;
  }
}

const client = new Client();
for (;;) {
  try {
    await client.lock('mixed', key, work, { waitMs: Infinity, ttlMs: Number(ttlMs) });
    print('returned');
  } catch (error) {
    if (!(error instanceof LockError && error.kind === 'interrupted')) throw error;
    print('interrupted');
  }
}
