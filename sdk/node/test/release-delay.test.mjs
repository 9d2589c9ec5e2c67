// Work that did not return keeps its lock for the release delay.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { LockError } from 'quorate';
import { PATIENT, connect } from './clients.mjs';
import { Member, launch, until } from './harness.mjs';

/** @import { TestContext } from 'node:test' */
/** @import { Lock } from 'quorate' */

const [member] = await Member.ensemble(1);
after(() => member.stop());

/** Timers and the library's clock are only exact to a few milliseconds. */
const TOLERANCE_MS = 15;
/** A test that waits for this delay times out. */
const FOREVER = { ...PATIENT, releaseDelayMs: 600_000 };
const timeout = () => new DOMException('timed out', 'TimeoutError');

/**
 * Queues for a lock, and fails if it is granted within the delay, or only after a TTL of 40 s.
 * @param {TestContext} t
 * @param {string} path
 */
async function assertKept(t, path, delayMs = 500) {
  const stoppedAt = performance.now();
  const waited = await connect(t, member).lock(path, () => performance.now() - stoppedAt, { ...PATIENT, waitMs: 20_000 });
  assert.ok(waited >= delayMs - TOLERANCE_MS, `${path} passed on after ${waited} ms`);
}

/**
 * Returns work that calls `stop`, and the check that its lock is kept from then on.
 * @param {TestContext} t
 * @param {(lock: Lock) => unknown} stop
 * @param {number} [delayMs]
 */
function observed(t, stop, delayMs) {
  /** @type {Promise<void> | undefined} */
  let check;
  const work = (/** @type {Lock} */ lock) => {
    check = assertKept(t, lock.path, delayMs);
    return stop(lock);
  };
  return { work, kept: () => check ?? assert.fail('the work has not started') };
}

describe('the release delay', { concurrency: 4, timeout: 120_000 }, () => {
  /** @type {Record<string, () => unknown>} */
  const interruptions = {
    abort: () => sleep(60_000, 0, { signal: AbortSignal.abort('a custom reason') }),
    timeout: () => Promise.reject(timeout()),
    socket: () => Promise.reject(Object.assign(new Error('read'), { code: 'ETIMEDOUT' })),
    cause: () => Promise.reject(new Error('outer', { cause: new Error('inner', { cause: timeout() }) })),
    aggregate: () => Promise.any([Promise.reject(new Error('declined')), Promise.reject(timeout())]),
    // `await using` throws this if the disposal fails too.
    suppressed: () => Promise.reject(new SuppressedError(new Error('disposal'), timeout())),
    loss: () => Promise.reject(new LockError('interrupted', '/other', 'the lock was lost')),
    unreadable: () => Promise.reject({ get cause() { throw new Error('getter'); } }),
  };
  for (const [name, stop] of Object.entries(interruptions)) {
    test(`follows an interruption: ${name}`, async (t) => {
      const { work, kept } = observed(t, stop);
      await assert.rejects(connect(t, member).lock('interrupted', name, work, PATIENT));
      await kept();
    });
  }

  test("follows any rejection once the call's signal has aborted", async (t) => {
    const [caller, reason] = [new AbortController(), new Error('disconnected')];
    const { work, kept } = observed(t, () => {
      caller.abort(reason);
      caller.signal.throwIfAborted();
    });
    await assert.rejects(connect(t, member).lock('reason', work, { ...PATIENT, signal: caller.signal }), (error) => error === reason);
    await kept();
  });

  test('does not follow a result or an ordinary error', async (t) => {
    const [client, cyclic] = [connect(t, member), new Error('declined')];
    cyclic.cause = cyclic;
    await client.lock('ordinary', () => timeout(), FOREVER);
    for (const error of [cyclic, new AggregateError([cyclic]), undefined, null, 'text', new LockError('busy', '/other', 'busy')]) {
      await assert.rejects(client.lock('ordinary', () => Promise.reject(error), FOREVER), (thrown) => thrown === error);
    }
  });

  test('can be zero, and must be valid', async (t) => {
    const client = connect(t, member);
    const options = { ...PATIENT, waitMs: 0, releaseDelayMs: 0 };
    // A nested call would not wait for a delayed release.
    await client.lock('zero-outer', async () => {
      await assert.rejects(client.lock('/zero', () => Promise.reject(timeout()), options), { name: 'TimeoutError' });
      await assert.rejects(client.lead('/zero', () => Promise.reject(timeout()), options), { name: 'TimeoutError' });
      await client.lock('/zero', () => {}, options);
    }, PATIENT);
    for (const releaseDelayMs of /** @type {any[]} */ ([-1, NaN, Infinity, '500', null])) {
      await assert.rejects(client.lock('zero', () => {}, { releaseDelayMs }), /invalid releaseDelayMs/);
    }
  });

  test('renews the lock, which the work no longer holds', async (t) => {
    const { work, kept } = observed(t, (lock) => {
      setImmediate(() => assert.ok(!lock.held && lock.signal.aborted));
      throw timeout();
    }, 4000);
    await assert.rejects(connect(t, member).lock('renewed', work, { ...PATIENT, ttlMs: 3000, releaseDelayMs: 4000 }), { name: 'TimeoutError' });
    await kept();
  });

  test('keeps an enclosing lock whose work returns', async (t) => {
    const client = connect(t, member);
    const { work, kept } = observed(t, () => assert.rejects(client.lock('inner', () => Promise.reject(timeout()), PATIENT)));
    await client.lock('enclosing', work, PATIENT);
    await kept();
  });

  test('reports an eviction directly after the grant', async (t) => {
    const client = connect(t, member);
    /** @param {Lock} lock */
    async function work({ path, token }) {
      await member.api('locks/evict', { path, token });
      throw timeout();
    }
    for (const key of ['a', 'b', 'c', 'd', 'e']) {
      await assert.rejects(client.lock('evicted-early', key, work, PATIENT), { kind: 'interrupted' });
    }
  });

  test('does not let a later loss replace the result, but reports an earlier one', async (t) => {
    const client = connect(t, member);
    const evict = (/** @type {Lock} */ { path, token }) => member.api('locks/evict', { path, token });
    const timeOut = (/** @type {string} */ key) => assert.rejects(
      client.lock('loss-inner', key, () => Promise.reject(timeout()), { ...PATIENT, releaseDelayMs: 3000 }),
    );
    /** @type {Promise<unknown> | undefined} */
    let eviction;
    const later = client.lock('loss-later', async (lock) => {
      await timeOut('later');
      eviction = sleep(1500).then(() => evict(lock));
      return 'finished';
    }, PATIENT);
    const earlier = client.lock('loss-earlier', (lock) => timeOut('earlier').then(() => evict(lock)), PATIENT);
    await assert.rejects(earlier, { kind: 'interrupted' });
    assert.equal(await later, 'finished');
    await eviction;
  });

  test('follows work that close interrupts, and close waits for it', async (t) => {
    const client = connect(t, member);
    const { work, kept } = observed(t, ({ signal }) => {
      client.close({ waitMs: 0 });
      return once(signal, 'abort');
    }, 1500);
    await assert.rejects(client.lock('closed', work, { ...PATIENT, releaseDelayMs: 1500 }), { reason: 'aborted' });
    await Promise.all([client.close(), kept()]);
    assert.deepEqual(client.warnings, []);
  });

  test('does not hold back the report of a loss', async (t) => {
    const { child, lines } = program(`
      const options = ${JSON.stringify(FOREVER)};
      const work = ({ signal }) => (console.log('holding'), once(signal, 'abort'));
      await client.lock('lost', () => client.lock('lost-inner', work, options), options).catch((error) => console.log(error.reason));`);
    t.after(() => child.kill('SIGKILL'));
    await until('it holds the locks', () => lines.includes('holding'));
    const { locks: [{ queue: [{ token }] }] } = await member.api('locks?at=/locks/lost');
    await member.api('locks/evict', { path: '/locks/lost', token });
    await until('it reports the loss', () => lines.includes('evicted'));
    await member.queueHas('/locks/lost-inner', 1);
  });

  // Each program stops its work when its input ends.
  const exits = {
    'after the call': 'await client.lead(path, fail, options).catch(() => process.exit());',
    'after close': `
      client.lead(path, ({ signal }) => Promise.all([stop().then(close), once(signal, 'abort')]), options).catch(() => {});
      const close = () => void client.close().then(() => process.exit());`,
    'after close during the delay': `
      const close = () => setTimeout(() => client.close({ waitMs: 0 }).then(() => process.exit()), 100);
      await client.lock('exit-outer', () => client.lead(path, () => fail().finally(close), options).catch(() => {}), options);`,
    'when it has nothing left to do': 'client.lead(path, fail, options).catch(() => {});',
  };
  for (const [index, [name, source]] of Object.entries(exits).entries()) {
    test(`ends with a release if the process exits ${name}`, async (t) => {
      const { child, lines, exited } = program(`
        const [path, options] = ['/exit/${index}', ${JSON.stringify(PATIENT)}];
        const stop = () => (console.log('leading'), once(process.stdin.resume(), 'end'));
        const fail = () => stop().then(() => AbortSignal.abort().throwIfAborted());
        ${source}`);
      await until('it leads', () => lines.includes('leading'));
      const kept = assertKept(t, `/exit/${index}`);
      child.stdin?.end();
      assert.deepEqual(await Promise.all([exited, kept]), [[0, null], undefined]);
    });
  }
});

/** @param {string} source */
function program(source) {
  const prelude = `
    import { once } from 'node:events';
    import { Client } from ${JSON.stringify(import.meta.resolve('quorate'))};
    const client = new Client();`;
  return launch([process.execPath, '--input-type=module', '-e', prelude + source], { QUORATE_HTTP: member.address });
}
