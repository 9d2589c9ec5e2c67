import assert from 'node:assert/strict';
import { getEventListeners, once } from 'node:events';
import { createServer, request } from 'node:http';
import os from 'node:os';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { LockError } from 'quorate';
import { PATIENT, connect, hold } from './clients.mjs';
import { Member, freePort, launch, until } from './harness.mjs';

/** @import { Lock } from 'quorate' */

const [member] = await Member.ensemble(1);
after(() => member.stop());
const never = () => assert.fail('the work must not start');

/**
 * Makes a call from a timer's callback, so that no chain of promises leads to it.
 * @template T
 * @param {() => Promise<T>} call
 * @returns {Promise<T>}
 */
const fromTimer = (call) => new Promise((resolve) => setTimeout(() => resolve(call())));

/**
 * Starts a proxy to the sidecar. If `edit` returns nothing, the response is lost.
 * @param {import('node:test').TestContext} t
 * @param {(route: string, body: string) => string | undefined} edit
 */
async function proxy(t, edit) {
  const [port, upstream] = [await freePort(), `http://${member.address}`];
  const server = createServer((incoming, outgoing) => {
    incoming.pipe(request(upstream + incoming.url, { method: 'POST', headers: incoming.headers }, async (response) => {
      const body = edit(String(incoming.url), Buffer.concat(await response.toArray()).toString());
      if (body) outgoing.writeHead(Number(response.statusCode)).end(body);
      else outgoing.destroy();
    })).on('error', () => outgoing.destroy());
  }).listen(port, '127.0.0.1');
  t.after(() => server.close());
  return { address: `127.0.0.1:${port}` };
}

test('keys have the node names of the Rust SDK', async (t) => {
  const client = connect(t, member);
  /** @type {[import('quorate').LockKey, string][]} */
  const names = [
    ['Order_42-a', 'Order_42-a'], ['', '%'], ['%', '%25'], ['..', '%2E%2E'], ['7/a b\0', '7%2Fa%20b%00'], ['😀', '%F0%9F%98%80'],
    [-42, '-42'], [2n ** 64n, '18446744073709551616'], ['a'.repeat(255), 'a'.repeat(255)], ['/'.repeat(255), '%2F'.repeat(255)],
    ['a'.repeat(256), '%sha256-02d7160d77e18c6447be80c2e355c7ed4388545271702c50253b0914c65ce5fe'],
  ];
  for (const [key, name] of names) assert.equal(await client.lock('keys', key, (lock) => lock.path, PATIENT), `/locks/keys/${name}`);
  assert.match(await client.lock('/', '😀'.repeat(64), (lock) => lock.path, PATIENT), /^\/%sha256-/);
});

test('invalid arguments are rejected before the work starts', async (t) => {
  const client = connect(t, member);
  for (const key of /** @type {any[]} */ ([undefined, null, {}, 1.5, 2 ** 53, '\ud83d'])) {
    await assert.rejects(client.lock('bad', key, never), /invalid key/);
  }
  await assert.rejects(client.lock('bad', never, { waitMs: NaN }), RangeError);
  await assert.rejects(client.lock('bad', never, /** @type {any} */ ({ ttl: 5 })), /unknown option ttl/);
  await assert.rejects(client.lock('a//b', never), { kind: 'rejected', status: 500, retryable: false });
});

test('holders exclude each other, and their tokens rise', async (t) => {
  const client = connect(t, member);
  let [holders, last] = [0, 0];
  await Promise.all(Array.from({ length: 20 }, () => client.lock('counter', 1, async (lock) => {
    assert.ok(++holders === 1 && lock.token > last && lock.held);
    last = lock.token;
    await sleep(5);
    holders--;
  }, PATIENT)));
});

test('an error of the work propagates, and the lock is released', async (t) => {
  const [client, failure] = [connect(t, member), new Error('declined')];
  await assert.rejects(client.lock('fails', () => { throw failure; }, PATIENT), (error) => error === failure);
  const escaped = await client.lock('fails', (lock) => lock, { ...PATIENT, waitMs: 10_000 });
  assert.ok(!escaped.held && escaped.signal.aborted);
  assert.throws(escaped.check, { code: 'released' });
});

test('errors have the kinds of the Rust SDK', async (t) => {
  const client = connect(t, member);
  await hold(client, 'kinds');
  await assert.rejects(client.lock('kinds', never, { waitMs: 0 }), { kind: 'busy', status: 409, retryable: true, path: '/locks/kinds' });
  const nested = client.lock('outer', () => client.lock('inner', () => client.lock('outer', never), PATIENT), PATIENT);
  await assert.rejects(nested, { kind: 'nested', path: '/locks/outer' });
  const absent = connect(t, { address: `127.0.0.1:${await freePort()}` });
  await assert.rejects(absent.lock('kinds', never, { waitMs: 100 }), { kind: 'unavailable', status: 503, message: /ECONNREFUSED/ });
});

test('a shortened TTL is visible and reported', async (t) => {
  const client = connect(t, member);
  assert.equal(await client.lock('ttl', (lock) => lock.ttlMs, { ...PATIENT, ttlMs: 300_000 }), 40_000);
  assert.match(client.warnings.join(), /from 300000 ms to 40000 ms/);
});

test('QUORATE_LOCK_TTL_MS sets the default TTL, and an option overrides it', async (t) => {
  t.after(() => delete process.env.QUORATE_LOCK_TTL_MS);
  const { waitMs } = PATIENT;
  const ttlOf = (/** @type {Lock} */ lock) => lock.ttlMs;
  for (const [value, expected] of [[undefined, 10_000], ['', 10_000], ['40000', 40_000], ['"20000" ', 20_000], ['9'.repeat(15), 40_000]]) {
    if (value !== undefined) process.env.QUORATE_LOCK_TTL_MS = `${value}`;
    const client = connect(t, member);
    assert.equal(await client.lock('default-ttl', ttlOf, { waitMs }), expected);
    assert.equal(await client.lead('/default-ttl', ttlOf), expected);
    assert.equal(await client.lock('default-ttl', ttlOf, { waitMs, ttlMs: 10_000 }), 10_000);
    assert.equal(await client.lead('/default-ttl', ttlOf, { ttlMs: 10_000 }), 10_000);
  }
});

test('an invalid QUORATE_LOCK_TTL_MS fails at startup', (t) => {
  t.after(() => delete process.env.QUORATE_LOCK_TTL_MS);
  for (const value of ['0', '-1', '40s', '1.5', '4e4', '40_000', '9'.repeat(16)]) {
    process.env.QUORATE_LOCK_TTL_MS = value;
    assert.throws(() => connect(t, member), new RegExp(`"${value}" for QUORATE_LOCK_TTL_MS`));
  }
});

test('an eviction aborts the signal, and is reported even if the work ignores it', async (t) => {
  const client = connect(t, member);
  const evict = (/** @type {Lock} */ { path, token }) => member.api('locks/evict', { path, token });
  const heeds = client.lock('evicted', (lock) => Promise.all([sleep(60_000, 0, { signal: lock.signal }), evict(lock)]), PATIENT);
  await assert.rejects(heeds, { kind: 'interrupted', reason: 'evicted', status: 504 });
  const hangs = client.lock('evicted', (lock) => evict(lock).then(() => new Promise(() => {})), PATIENT);
  await assert.rejects(hangs, { kind: 'interrupted', reason: 'evicted' });
  assert.match(client.warnings.join(), /continues without its lock/);
  const cause = new Error('cleanup failed');
  const fails = client.lock('evicted', async (lock) => {
    await Promise.all([once(lock.signal, 'abort'), evict(lock)]);
    throw cause;
  }, PATIENT);
  await assert.rejects(fails, { kind: 'interrupted', cause });
});

test('the loss of a lock interrupts the calls that its work has made', async (t) => {
  const client = connect(t, member);
  await hold(client, 'taken');
  /** @type {Promise<unknown>[]} */
  const inner = [];
  await assert.rejects(client.lock('enclosing', ({ path, token }) => {
    const evicted = (/** @type {Lock} */ lock) => Promise.all([once(lock.signal, 'abort'), member.api('locks/evict', { path, token })]);
    inner.push(assert.rejects(client.lock('taken', never, PATIENT), { path, reason: 'evicted' }));
    inner.push(assert.rejects(client.lock('enclosed', evicted, PATIENT), { path: '/locks/enclosed', reason: 'aborted' }));
    return Promise.all(inner);
  }, PATIENT), { reason: 'evicted' });
  await Promise.all(inner);
});

test('after the event loop was blocked past the deadline, the first access sees the loss', async (t) => {
  const client = connect(t, member);
  /** @type {((lock: Lock) => unknown)[]} */
  const accesses = [
    (lock) => assert.equal(lock.held, false), (lock) => assert.equal(lock.remainingMs, 0),
    (lock) => assert.ok(lock.signal.aborted), (lock) => assert.ok(lock.signal.reason instanceof LockError),
    (lock) => assert.throws(() => lock.signal.throwIfAborted(), LockError), (lock) => assert.throws(lock.check, LockError),
    () => 'no access',
  ];
  /** @type {Lock[]} */
  const locks = [];
  const unblocked = new AbortController();
  const gate = once(unblocked.signal, 'abort');
  const results = accesses.map((access, key) => client.lock('blocked', key, async (lock) => {
    if (locks.push(lock) === accesses.length) {
      await sleep(0);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, lock.ttlMs);
      unblocked.abort();
    }
    await gate;
    return access(lock);
  }, { ...PATIENT, ttlMs: 3000 }).then(never, (error) => error));
  // A failed assertion would be the cause.
  for (const error of await Promise.all(results)) assert.deepEqual([error.kind, error.reason, error.cause], ['interrupted', 'expired', undefined]);
});

test('time in which the machine was suspended counts against the deadline', { skip: process.platform !== 'linux' }, async (t) => {
  const client = connect(t, member);
  const [checked, unchecked] = await Promise.all([hold(client, 'suspended/a'), hold(client, 'suspended/b')]);
  const { uptime } = os;
  t.mock.method(os, 'uptime', () => uptime() + 60);
  assert.equal(checked.lock.held, false);
  await Promise.all([checked, unchecked].map(({ result }) => assert.rejects(result, { kind: 'interrupted', reason: 'expired' })));
});

test("the fake timers of an application's tests do not affect a lock", async (t) => {
  const client = connect(t, member);
  const later = performance.now() + 60_000;
  await client.lock('faked', (lock) => {
    const clock = t.mock.getter(globalThis, 'performance', () => ({ now: () => later }));
    const { held } = lock;
    clock.mock.restore();
    assert.ok(held);
  }, PATIENT);
  t.mock.timers.enable();
  const result = client.lock('faked', () => 'done', PATIENT);
  t.mock.timers.tick(120_000);
  t.mock.timers.reset();
  assert.deepEqual([await result, client.warnings], ['done', []]);
});

test('aborted waiters leave the queue and remove their listeners', async (t) => {
  const [client, caller, reason] = [connect(t, member), new AbortController(), new Error('disconnected')];
  const { finish } = await hold(client, 'abort', { signal: caller.signal });
  const wait = () => assert.rejects(client.lock('abort', never, { ...PATIENT, signal: caller.signal }), (error) => error === reason);
  const waiters = Array.from({ length: 30 }, wait);
  await member.queueHas('/locks/abort', 31);
  assert.equal(getEventListeners(caller.signal, 'abort').length, 1);
  // The request of one more is still on its way.
  waiters.push(wait());
  caller.abort(reason);
  await Promise.all([...waiters, wait()]);
  await finish();
  assert.equal(getEventListeners(caller.signal, 'abort').length, 0);
  // Without a release, the entries would stay for their TTL.
  await client.lock('abort', () => {}, { waitMs: 30_000 });
});

test('requests whose responses are lost are repeated with the same id', async (t) => {
  const seen = new Set(), tokens = new Set();
  const client = connect(t, await proxy(t, (_, body) => {
    const reply = JSON.parse(body);
    const kind = ['acquired', 'renewed', 'released'].find((list) => reply[list].length > 0);
    if (!kind) return body;
    tokens.add(reply[kind][0].token ?? 'none');
    return seen.has(kind) ? body : void seen.add(kind);
  }));
  const { lock, finish } = await hold(client, 'replies', { ttlMs: 10_000 });
  await until('a renewal is lost', () => seen.size === 2);
  await finish();
  assert.deepEqual([seen.size, [...tokens]], [3, [lock.token, 'none']]);
});

test('no result is missed when the responses of many locks are lost', { timeout: 35_000 }, async (t) => {
  let responses = 0;
  const client = connect(t, await proxy(t, (_, body) => (responses++ % 5 === 0 ? undefined : body)));
  const holders = new Set();
  await Promise.all(Array.from({ length: 45 }, (_, i) => client.lock('lossy', i % 3, async () => {
    assert.ok(!holders.has(i % 3));
    holders.add(i % 3);
    await sleep(2);
    holders.delete(i % 3);
  }, PATIENT)));
  for (const key of [0, 1, 2]) await member.queueHas(`/locks/lossy/${key}`, 0);
});

test('an invalid request fails only its own lock', async (t) => {
  const generations = new Set();
  const client = connect(t, await proxy(t, (_, body) => {
    const { generation, acquired } = JSON.parse(body);
    if (acquired?.length > 0) generations.add(generation);
    return body;
  }));
  const { lock, finish } = await hold(connect(t, member), 'undisturbed');
  const waiter = client.lock('undisturbed', () => {}, PATIENT);
  await member.queueHas(lock.path, 2);
  await client.lock('valid/first', () => {}, PATIENT);
  const names = ['/a//b', 'valid/a', `/${'a'.repeat(70_000)}`, 'valid/b', '/\ud83d', 'valid/c'];
  const results = await Promise.all(names.map((name) => client.lock(name, () => 'ran', PATIENT).catch((error) => error.kind)));
  assert.deepEqual(results, ['rejected', 'ran', 'rejected', 'ran', 'rejected', 'ran']);
  await Promise.all([finish(), waiter]);
  assert.equal(generations.size, 1);
});

test('a waiter is granted after a pause that outlasts its channel', async (t) => {
  const { lock, finish } = await hold(connect(t, member), 'outlasted');
  const generations = new Set();
  const client = connect(t, await proxy(t, (_, body) => {
    generations.add(JSON.parse(body).generation);
    if (generations.size === 1) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2500);
    return body;
  }));
  const waiter = client.lock('outlasted', () => 'ran', PATIENT);
  await member.queueHas(lock.path, 2);
  await until('the sidecar has dropped the channel', () => generations.size > 1);
  await finish();
  assert.equal(await waiter, 'ran');
});

test('an older sidecar is named', async (t) => {
  const port = await freePort();
  const old = createServer(({ method }, response) => {
    if (method === 'GET') response.end(JSON.stringify({ index: 1, stale_ms: 0, instances: [], next: null }));
    else response.writeHead(404).end(JSON.stringify({ code: 'not_found', error: 'unknown path' }));
  }).listen(port, '127.0.0.1');
  t.after(() => old.close());
  const client = connect(t, { address: `127.0.0.1:${port}` });
  await assert.rejects(client.lock('old', never), { kind: 'rejected', message: /upgrade the sidecar/ });
  await assert.rejects(client.service('old'), /upgrade the sidecar/);
});

test('a request whose response is cut off is repeated, but one that another kind of server answers is not', async (t) => {
  let responses = 0;
  const client = connect(t, await proxy(t, (_, body) => (responses++ === 0 ? body.slice(0, 5) : body)));
  assert.equal(await client.lock('cut-off', () => 'ran', PATIENT), 'ran');
  const misdirected = connect(t, await proxy(t, () => '<html></html>'));
  await assert.rejects(misdirected.lock('misdirected', never, PATIENT), { kind: 'rejected', message: /--http-addr/ });
});

test('a renewal does not wait past a deadline that the sidecar overestimates', async (t) => {
  let responses = 0;
  const client = connect(t, await proxy(t, (_, body) => {
    responses += 1;
    return body.replace(/"valid_for_ms":\d+/, `"valid_for_ms":${[7000, 0][responses - 1] ?? 30_000}`);
  }));
  const { finish } = await hold(client, 'early-deadline', { ttlMs: 40_000 });
  await until('two renewals are answered', () => responses > 2);
  await finish();
});

test('a token that a number cannot represent is rejected', async (t) => {
  const client = connect(t, await proxy(t, (_, body) => body.replace(/"token":\d+/, '"token":9007199254740993')));
  await assert.rejects(client.lock('large', never, PATIENT), { kind: 'rejected', message: /2\^53/ });
  await connect(t, member).lock('large', () => {}, { waitMs: 30_000 });
});

test('many holders and waiters do not starve the renewals', async (t) => {
  const client = connect(t, member);
  const holders = await Promise.all(Array.from({ length: 50 }, (_, i) => hold(client, `many/${i}`)));
  const waiters = holders.map((_, i) => client.lock(`many/${i}`, () => {}, PATIENT));
  await member.queueHas('/locks/many/49', 2);
  const deadline = performance.now() + PATIENT.ttlMs;
  await until('all are renewed', () => holders.every(({ lock }) => performance.now() + lock.remainingMs > deadline));
  await Promise.all([...holders.map(({ finish }) => finish()), ...waiters]);
});

test('a holder keeps its token and a waiter its position through restarts', async (t) => {
  const client = connect(t, member);
  const { lock, finish } = await hold(client, 'restart');
  const waiter = client.lock('restart', ({ token }) => token, PATIENT);
  await member.queueHas(lock.path, 2);
  const tokens = async () => (await member.api(`locks?at=${lock.path}`)).locks[0].queue.map((/** @type {Lock} */ entry) => entry.token);
  const before = await tokens();
  for (const signal of /** @type {const} */ (['SIGTERM', 'SIGKILL'])) {
    await member.stop(signal);
    await member.start();
    const deadline = performance.now() + lock.remainingMs;
    await until('the lock is renewed', () => performance.now() + lock.remainingMs > deadline + 100);
  }
  await finish();
  assert.deepEqual([lock.token, await waiter], before);
});

test('a frozen sidecar costs the lock at its deadline', async (t) => {
  const { result } = await hold(connect(t, member), 'frozen', { ttlMs: 2000 });
  member.process?.child.kill('SIGSTOP');
  t.after(() => member.process?.child.kill('SIGCONT'));
  await assert.rejects(result, { kind: 'interrupted', reason: 'expired' });
});

test('a leader is visible, and hands over when its client closes', async (t) => {
  const [first, second] = [connect(t, member), connect(t, member)];
  const election = await second.election('/shop/leader');
  assert.equal(election.leader?.name, undefined);
  const lead = (/** @type {Lock} */ lock) => once(lock.signal, 'abort');
  const term = assert.rejects(first.lead('/shop/leader', lead, { ...PATIENT, name: 'a', address: 'a:80' }), { reason: 'aborted' });
  await until('a leads', () => election.leader?.name === 'a' && election.leader.address === 'a:80');
  second.lead('/shop/leader', lead, { ...PATIENT, name: 'b' }).catch(() => {});
  await Promise.all([first.close(), term]);
  await until('b leads', () => election.leader?.name === 'b');
});

test('close rejects waiters, and lets started work finish', async (t) => {
  const client = connect(t, member);
  const { lock, finish } = await hold(client, 'close');
  const waiter = client.lock('close', never, PATIENT);
  const closed = client.close({ waitMs: 60_000 });
  await assert.rejects(waiter, { kind: 'unavailable' });
  await assert.rejects(client.lead('/other', never), { kind: 'unavailable', reason: 'aborted', retryable: false });
  assert.ok(lock.held);
  await Promise.all([finish(), closed]);
});

test('a lock works if the global Promise was replaced', async () => {
  const script = `
    globalThis.Promise = class extends Promise {};
    const client = new (await import(${JSON.stringify(import.meta.resolve('quorate'))})).Client();
    console.log(await client.lock('replaced', async () => 'done', ${JSON.stringify(PATIENT)}));
    await client.close();`;
  const { lines, exited } = launch([process.execPath, '--input-type=module', '-e', script], { QUORATE_HTTP: member.address });
  assert.deepEqual([await exited, lines], [[0, null], ['done']]);
});

test('close renews the lock of a leader until it has stopped, and then releases it', async (t) => {
  const [client, successor] = [connect(t, member), connect(t, member)];
  /** @type {string[]} */
  const events = [];
  const term = assert.rejects(client.lead('/slow/leader', async (lock) => {
    events.push('leading');
    await once(lock.signal, 'abort');
    await sleep(lock.ttlMs + 1500);
    events.push('stopped');
  }, { ttlMs: 3000 }), { kind: 'interrupted', reason: 'aborted' });
  await until('it leads', () => events.length);
  const next = successor.lead('/slow/leader', () => events.push('successor'), PATIENT);
  await client.close({ waitMs: 60_000 });
  assert.ok(events.includes('stopped'));
  await Promise.all([term, next]);
  assert.deepEqual([events, client.warnings], [['leading', 'stopped', 'successor'], []]);
});

test('a leader that outlasts close keeps others out until it stops, and then releases', async (t) => {
  const [client, successor, stop] = [connect(t, member), connect(t, member), new AbortController()];
  let isLeading = false;
  const term = assert.rejects(client.lead('/late/leader', () => {
    isLeading = true;
    return once(stop.signal, 'abort');
  }, PATIENT), { reason: 'aborted' });
  await until('it leads', () => isLeading);
  await Promise.all([client.close({ waitMs: 0 }), term]);
  await assert.rejects(successor.lead('/late/leader', never, { waitMs: 0 }), { kind: 'busy' });
  stop.abort();
  await successor.lead('/late/leader', () => {}, { waitMs: 15_000 });
});

test('an onWarning handler that fails does not affect the lock', async (t) => {
  const emitted = t.mock.method(process, 'emitWarning', () => {});
  for (const onWarning of [() => { throw new Error('no logger'); }, () => Promise.reject(Object.create(null))]) {
    assert.ok(await connect(t, member, { onWarning }).lock('warning', (lock) => lock.held, { ...PATIENT, ttlMs: 300_000 }));
  }
  const messages = emitted.mock.calls.map((call) => call.arguments[0]);
  assert.match(messages.join(), /shortened the TTL.*onWarning failed: no logger.*shortened the TTL.*onWarning failed/);
});

test('an abort listener that fails is reported, and the others still run', async (t) => {
  const client = connect(t, member);
  const fail = () => { throw new Error('cleanup failed'); };
  const [kept, removed] = [t.mock.fn(), t.mock.fn()];
  await client.lock('listeners', ({ signal }) => {
    signal.onabort = fail;
    for (const listener of [fail, async () => fail(), { handleEvent: fail }, kept, kept, removed]) signal.addEventListener('abort', listener);
    signal.removeEventListener('abort', removed);
  }, PATIENT);
  assert.deepEqual([kept.mock.callCount(), removed.mock.callCount()], [1, 0]);
  assert.match(client.warnings.join(), /abort listener of .* failed: cleanup failed/);
});

test('calls that a holder does not await get its lock after it', async (t) => {
  const client = connect(t, member);
  const again = () => client.lock('unawaited', () => 'ran', PATIENT);
  const calls = await client.lock('unawaited', async () => {
    const started = [again(), sleep(1).then(again), fromTimer(again)];
    await Promise.race([member.queueHas('/locks/unawaited', 4), ...started]);
    return started;
  }, PATIENT);
  assert.deepEqual(await Promise.all(calls), ['ran', 'ran', 'ran']);
});

test('a holder that awaits its own lock fails as nested, however long it would wait', { timeout: 30_000 }, async (t) => {
  const client = connect(t, member);
  await client.lock('awaited', async ({ path }) => {
    const calls = [0, 50, 3000, Infinity].flatMap((waitMs) => {
      const again = () => client.lock('awaited', never, { ...PATIENT, waitMs });
      return [again(), sleep(1).then(again)];
    });
    await Promise.all(calls.map((call) => assert.rejects(call, { kind: 'nested', path })));
    await member.queueHas(path, 1);
  }, PATIENT);
});

test('a call from a timer is not nested', async (t) => {
  const client = connect(t, member);
  await client.lock('timer', async () => {
    await assert.rejects(fromTimer(() => client.lock('timer', never, { waitMs: 0 })), { kind: 'busy' });
  }, PATIENT);
});

test('a call whose enclosing lock was released waits for other holders as long as it asked to', async (t) => {
  const client = connect(t, member);
  const [other, call] = await client.lock('outlived', async ({ path }) => {
    const slow = connect(t, member).lock(path, () => sleep(3500), PATIENT);
    await member.queueHas(path, 2);
    return [slow, client.lock(path, () => 'ran', PATIENT)];
  }, PATIENT);
  assert.deepEqual(await Promise.all([other, call]), [undefined, 'ran']);
});

test('the loss of a lock interrupts calls behind a promise or a released lock', { timeout: 30_000 }, async (t) => {
  const client = connect(t, member);
  /** @type {Awaited<ReturnType<typeof hold>>[]} */
  const inner = [];
  await assert.rejects(client.lock('indirect', async ({ path, token }) => {
    inner.push(await sleep(1).then(() => hold(client, 'indirect-promise')));
    inner.push(await client.lock('indirect-released', () => hold(client, 'indirect-inner'), PATIENT));
    await Promise.allSettled([...inner.map(({ result }) => result), member.api('locks/evict', { path, token })]);
  }, PATIENT), { reason: 'evicted' });
  for (const { result } of inner) await assert.rejects(result, { kind: 'interrupted', reason: 'aborted' });
});

test('the loss of a lock does not interrupt the timers and listeners that its holder has started', async (t) => {
  const client = connect(t, member);
  /** @type {ReturnType<typeof hold>[]} */
  const detached = [];
  await assert.rejects(client.lock('starter', async ({ path, token, signal }) => {
    setImmediate(() => detached.push(hold(client, 'detached/timer')));
    const settings = await client.settings('detached');
    settings.onChange(() => detached.push(hold(client, 'detached/listener')));
    await member.api('config', { application: 'detached', changes: [{ key: 'a', value: 'b' }] });
    await until('both have started', () => detached.length === 2);
    await Promise.all(detached);
    await Promise.all([once(signal, 'abort'), member.api('locks/evict', { path, token })]);
  }, PATIENT), { reason: 'evicted' });
  for (const { finish } of await Promise.all(detached)) await finish();
});

test('a call that starts after the loss of a lock is independent of it', async (t) => {
  const client = connect(t, member);
  /** @type {Promise<string> | undefined} */
  let later;
  await assert.rejects(client.lock('former', async ({ path, token, signal }) => {
    await Promise.all([once(signal, 'abort'), member.api('locks/evict', { path, token })]);
    later = client.lock(path, () => 'ran', PATIENT);
  }, PATIENT), { reason: 'evicted' });
  assert.equal(await later, 'ran');
});

test('the process exits after close, also if the sidecar is gone and work hangs', async (t) => {
  const script = `
    const client = new (await import(${JSON.stringify(import.meta.resolve('quorate'))})).Client({ onWarning() {} });
    await Promise.all([client.register('exit', 80, { checks: [], address: '127.0.0.1' }), client.service('exit'), client.settings('exit')]);
    const call = () => client.lock('exit', () => new Promise(() => console.log('held')), { waitMs: Infinity, ttlMs: 40000 });
    for (const result of [call(), call()]) result.catch((error) => console.log(error.kind));
    process.once('SIGTERM', () => client.close({ waitMs: 0 }).then(() => console.log('closed')));`;
  const { child, lines, exited } = launch([process.execPath, '--input-type=module', '-e', script], { QUORATE_HTTP: member.address });
  t.after(() => child.kill('SIGKILL'));
  await until('the lock is held', () => lines.includes('held'));
  await member.stop();
  child.kill('SIGTERM');
  assert.deepEqual(await Promise.race([exited, sleep(20_000, 'still running', { ref: false })]), [0, null]);
  assert.deepEqual(lines.sort(), ['closed', 'held', 'interrupted', 'unavailable']);
});
