import assert from 'node:assert/strict';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { once } from 'node:events';
import { renameSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { createConnection } from 'node:net';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { connect } from './clients.mjs';
import { Member, directory, freePort, launch, until } from './harness.mjs';

const [member] = await Member.ensemble(1);
after(() => member.stop());
const ALWAYS_UP = { address: '127.0.0.1', checks: [] };

/**
 * @param {string} application
 * @param {Record<string, string | null>} values
 * @param {string} [profile]
 */
function set(application, values, profile) {
  return member.api('config', { application, profile, changes: Object.entries(values).map(([key, value]) => ({ key, value })) });
}

test('instances are followed, filtered and picked by weight', async (t) => {
  const [client, name] = [connect(t, member), 'a&b=c+%é'];
  const [service, canaries] = await Promise.all([client.service(name), client.service(name, { tag: 'canary' })]);
  assert.throws(() => service.pick(), { code: 'no_instance', status: 503 });
  await client.register(name, 1, { ...ALWAYS_UP, weight: 1, tags: ['canary'] });
  const heavy = await client.register(name, 2, { ...ALWAYS_UP, weight: 9 });
  await until('both are up', () => service.instances.length === 2 && canaries.instances.length === 1);
  const picks = Array.from({ length: 10_000 }, () => service.pick()).filter(({ id }) => id === heavy.id).length;
  assert.ok(picks > 8700 && picks < 9300, `${picks}`);
  await heavy.close();
  await until('one is left', () => service.instances.length === 1);
  assert.equal(service.pick().uri, 'http://127.0.0.1:1');
  await client.register(name, 3, { ...ALWAYS_UP, checks: [{ ttl_ms: 1e12 }] });
  assert.match(client.warnings.join(), /changed the checks .*ttl_ms/);
  await assert.rejects(client.register(name, 70_000), { code: 'invalid' });
});

test('a check is renewed at the rate of the TTL that the sidecar applies', async (t) => {
  await connect(t, member).register('clamped', 1, { ...ALWAYS_UP, checks: [{ ttl_ms: 15 }] });
  let requests = 0;
  const [began, count] = [performance.now(), () => requests++];
  subscribe('http.client.request.start', count);
  t.after(() => unsubscribe('http.client.request.start', count));
  await until('it is renewed', () => requests >= 3);
  assert.ok(performance.now() - began > 900);
});

test('an instance stays until the last worker of a cluster exits', async (t) => {
  const [port, script] = [await freePort(), join(directory, 'cluster.mjs')];
  writeFileSync(script, `
    import cluster from 'node:cluster';
    import { createServer } from 'node:net';
    import { Client } from ${JSON.stringify(import.meta.resolve('quorate'))};
    if (cluster.isPrimary) {
      const workers = [cluster.fork(), cluster.fork()];
      cluster.on('exit', () => console.log('exited'));
      process.stdin.on('data', () => workers.pop().disconnect());
    } else {
      createServer().listen(${port}, '127.0.0.1');
      const client = new Client();
      await client.register('cluster', ${port}, { address: '127.0.0.1' });
      process.on('disconnect', () => client.close());
      console.log('registered');
    }`);
  const { child, lines } = launch([process.execPath, script], { QUORATE_HTTP: member.address });
  t.after(() => child.kill());
  const count = async () => (await member.api('instances?at=cluster&all=true')).instances.length;
  await until('both have registered', async () => lines.length === 2 && await count() === 1);
  child.stdin?.write('\n');
  await until('one has exited', () => lines.length === 3);
  assert.equal(await count(), 1);
  child.stdin?.write('\n');
  await until('both have exited', () => lines.length === 4);
  await until('the instance is gone', async () => await count() === 0);
});

test('the Express example serves a request that arrives after it has deregistered', { skip: !process.env.PAYMENTS_EXAMPLE }, async (t) => {
  const [client, ordersPort, port] = [connect(t, member), await freePort(), await freePort()];
  const orders = createServer((_, response) => response.end('{}')).listen(ordersPort, '127.0.0.1');
  t.after(() => orders.close());
  await client.register('orders', ordersPort, ALWAYS_UP);
  const count = async (/** @type {string} */ query) => (await member.api(`instances?at=${query}`)).instances.length;
  await until('orders is up', () => count('orders'));
  const env = { QUORATE_HTTP: member.address, HOST: '127.0.0.1', PORT: `${port}` };
  const { child, exited } = launch([process.execPath, `${process.env.PAYMENTS_EXAMPLE}`], env);
  t.after(() => child.kill('SIGKILL'));
  await until('payments is up', () => count('payments'));

  const socket = createConnection(port, '127.0.0.1');
  await new Promise((written) => socket.write('POST /payments/1 HTTP/1.1\r\nHost: payments\r\n', written));
  // Connections are accepted in order.
  await fetch(`http://127.0.0.1:${port}`, { method: 'HEAD' });
  child.kill('SIGTERM');
  await until('payments has deregistered', async () => await count('payments&all=true') === 0);
  socket.write('\r\n');
  assert.match((await socket.toArray()).join(''), /^HTTP\/1.1 200.*Connection: close/s);
  assert.deepEqual(await exited, [0, null]);
});

test('closing during the first request leaves no instance', async (t) => {
  const client = connect(t, member);
  await Promise.all([assert.rejects(client.register('early', 1, ALWAYS_UP), /the client is closed/), client.close()]);
  assert.deepEqual((await member.api('instances?at=early&all=true')).instances, []);
});

test('settings have relaxed keys, profiles and types', async (t) => {
  await set('typed', { 'pool.max-size': '20', 'hosts[0]': 'a', 'by[A-b]': 'x', on: 'Yes', rate: '0.5', wait: 'PT1M1.5S', loop: '${loop}' });
  await set('typed', { 'pool.max-size': '30', idle: '2m', password: 'hunter2', big: '9007199254740993' }, 'prod');
  const settings = await connect(t, member).settings('typed', { profiles: ['prod'] });
  assert.deepEqual(
    [settings.getInt('POOL.MAX_SIZE'), settings.get('hosts[0]'), settings.getBool('on'), settings.getFloat('rate'), settings.getInt('no', 0)],
    [30, 'a', true, 0.5, 0],
  );
  assert.deepEqual([settings.getDurationMs('wait'), settings.getDurationMs('idle'), settings.getDurationMs('pool.maxSize')], [61_500, 120_000, 30]);
  assert.deepEqual([settings.has('by[A-b]'), settings.has('by[ab]')], [true, false]);
  assert.throws(() => settings.get('missing'), { code: 'not_found' });
  for (const key of ['password', 'big', 'loop', 'rate']) assert.throws(() => settings.getInt(key, 1), { code: 'invalid', message: /^(?!.*hunter2)/ });
});

test('a value with an unresolved placeholder is invalid', async (t) => {
  await set('unresolved', { tag: 'v1:${RELEASE}', escaped: 'Hello \\${name}' });
  const settings = await connect(t, member).settings('unresolved');
  assert.throws(() => settings.get('tag', 'fallback'), { code: 'invalid', message: /RELEASE/ });
  assert.deepEqual([settings.getRaw('tag'), settings.get('escaped')], ['v1:${RELEASE}', 'Hello ${name}']);
});

/**
 * Gives everybody these permissions. Only the protocols of the clients can set an ACL.
 * @param {number} zookeeperPort
 * @param {string} path
 * @param {number} permissions
 */
async function setAcl(zookeeperPort, path, permissions) {
  const int = (/** @type {number} */ value) => Buffer.from(Int32Array.of(value).buffer).reverse();
  const sized = (/** @type {Buffer} */ bytes) => Buffer.concat([int(bytes.length), bytes]);
  const text = (/** @type {string} */ value) => sized(Buffer.from(value));
  const socket = createConnection(zookeeperPort, '127.0.0.1');
  const hello = [Buffer.alloc(12), int(10_000), Buffer.alloc(8), sized(Buffer.alloc(16))];
  const request = [int(1), int(7), text(path), int(1), int(permissions), text('world'), text('anyone'), int(-1)];
  for (const message of [hello, request]) {
    socket.write(sized(Buffer.concat(message)));
    await once(socket, 'data');
  }
  socket.destroy();
}

test('a hidden setting is invalid until it is readable', async (t) => {
  const [ADMIN, EVERYTHING] = [16, 31];
  const port = await freePort();
  const [own] = await Member.ensemble(1, '--zookeeper-addr', `127.0.0.1:${port}`);
  t.after(() => own.stop());
  for (const [path, value] of [['application/db.url', 'shared'], ['app/db/url', 'own'], ['app/color', 'red']]) {
    await own.run('create', `/config/${path}`, value, '--parents');
  }
  await setAcl(port, '/config/app/db', ADMIN);
  const settings = await connect(t, own).settings('app');
  for (const key of ['db.url', 'db.port']) assert.throws(() => settings.get(key, 'fallback'), { code: 'invalid', message: /ACL/ });
  assert.equal(settings.get('color'), 'red');
  await setAcl(port, '/config/app/db', EVERYTHING);
  await until('the node is readable', () => !settings.has('db.port'));
  assert.equal(settings.get('db.url'), 'own');
});

test('settings have the value formats of the Rust SDK', async (t) => {
  await set('formats', { hex: '0xFF', color: '-#10', size: '10MB', spaced: '1 000', lower: '10mb', empty: '', 'ΟΔΟΣ': '1' });
  const settings = await connect(t, member).settings('formats');
  assert.deepEqual(['hex', 'color', 'size', 'spaced', 'empty', 'οδοσ'].map((key) => settings.getInt(key, 7)), [255, -16, 10 << 20, 1000, 7, 1]);
  assert.deepEqual([settings.get('empty', 'x'), settings.getBool('empty', true), settings.getFloat('empty', 2)], ['', true, 2]);
  assert.throws(() => settings.getDurationMs('empty'), { code: 'not_found' });
  assert.throws(() => settings.getInt('lower'), { code: 'invalid' });
  assert.throws(() => settings.getFloat('hex'), { code: 'invalid' });
});

test('a watcher starts with the current state', async (t) => {
  await set('watched', { size: '1' });
  const settings = await connect(t, member).settings('watched');
  /** @type {number[]} */
  const seen = [];
  settings.watch(() => seen.push(settings.getInt('size')));
  await set('watched', { size: '2' });
  await until('the change arrives', () => seen.includes(2));
  assert.deepEqual(seen, [1, 2]);
});

test('a listener that fails is reported, and is called again', async (t) => {
  const client = connect(t, member);
  const settings = await client.settings('listener');
  let size = 0;
  settings.onChange(() => size = settings.getInt('size'));
  await set('listener', { size: '5O' });
  await until('the failure is reported', () => /listener failed: invalid value for size/.test(client.warnings.join()));
  await set('listener', { size: '50' });
  await until('the correction arrives', () => size === 50);
});

test('settings on several pages change together', async (t) => {
  for (const prefix of ['b', 'c']) await set('paged', Object.fromEntries(Array.from({ length: 600 }, (_, i) => [`${prefix}${i}`, 'x'])));
  const settings = await connect(t, member).settings('paged', { waitMs: 60_000 });
  /** @type {number[][]} */
  const seen = [];
  settings.onChange(() => seen.push([settings.getInt('a', 0), settings.getInt('z', 0)]));
  for (let i = 1; i <= 8; i++) await set('paged', { a: `${i}`, z: `${i}` });
  await until('the last edit arrives', () => seen.at(-1)?.[0] === 8);
  assert.ok(settings.has('c599') && seen.every(([a, z]) => a === z), `${seen}`);
});

/**
 * Starts the stopped member without its data, and waits until the view has read the empty ensemble.
 * @param {import('node:test').TestContext} t
 * @param {any} settings
 */
async function startEmpty(t, settings) {
  const { mock } = t.mock.method(settings, 'merge');
  rmSync(member.data, { recursive: true });
  await Promise.all([member.start(), member.init()]);
  await until('the view reads the empty ensemble', () => mock.calls.some((/** @type {any} */ call) => call.arguments[0].size === 0));
}

test('views stay readable through an outage, and recover with a sidecar that has lost its data', async (t) => {
  const client = connect(t, member);
  await set('outage', { color: 'red' });
  await client.register('outage', 1, { ...ALWAYS_UP, checks: [{ ttl_ms: 5000 }] });
  const [settings, service] = await Promise.all([client.settings('outage'), client.service('outage')]);
  await until('the views are current', () => service.instances.length === 1 && settings.has('color') && !settings.stale);

  await member.stop();
  await until('the outage is reported', () => settings.stale && service.stale && client.warnings.length > 0);
  assert.deepEqual([settings.get('color'), service.pick().port], ['red', 1]);
  await assert.rejects(client.service('outage', { waitMs: 0 }), { code: 'unreachable', message: /`quorate dev`/ });

  await startEmpty(t, settings);
  await set('application', { color: 'shared', shape: 'round' });
  await until('the shared settings arrive', () => settings.has('shape'));
  assert.deepEqual([settings.get('color', 'fallback'), settings.stale], ['red', true]);
  await set('application', { color: null, shape: null });
  await set('outage', { color: 'blue' });
  await until('the views recover', () => settings.get('color', '') === 'blue' && !settings.stale && !service.stale);
  await until('the instance is registered again', async () => (await member.api('instances?at=outage')).instances.length === 1);
});

test('placeholders do not take their defaults after a partial restore', async (t) => {
  await set('application', { host: 'production' });
  await set('partial', { url: 'db://${host:localhost}' });
  const settings = await connect(t, member).settings('partial');
  await until('the view is current', () => settings.has('url'));

  await member.stop();
  await startEmpty(t, settings);
  await set('partial', { url: 'db://${host:localhost}', added: '${host:localhost}' });
  await until('the own settings arrive', () => settings.has('added'));
  assert.deepEqual([settings.get('url'), settings.stale], ['db://production', true]);
  assert.throws(() => settings.get('added', 'fallback'), { code: 'invalid', message: /restore them/ });

  await set('application', { host: 'restored' });
  await until('the shared settings arrive', () => settings.get('url') === 'db://restored' && !settings.stale);
  assert.equal(settings.get('added'), 'restored');
});

test('another ensemble with settings replaces those of every context', async (t) => {
  const saved = `${member.data}.saved`;
  await set('application', { db: 'good' });
  await member.stop();
  renameSync(member.data, saved);
  await Promise.all([member.start(), member.init()]);
  await set('restored', { db: 'bad' });
  const settings = await connect(t, member).settings('restored');
  assert.equal(settings.get('db'), 'bad');

  await member.stop();
  rmSync(member.data, { recursive: true });
  renameSync(saved, member.data);
  await member.start();
  await until('the other ensemble applies', () => settings.get('db', '') === 'good' && !settings.stale);
});

test('views apply single changes in order', async (t) => {
  const client = connect(t, member);
  const register = (/** @type {string} */ id) => member.api('services/register', {
    service: 'changes', id, address: '127.0.0.1', port: 80, checks: [{ ttl_ms: 600_000 }],
  });
  await register('b');
  await member.api('config', { application: 'changes', changes: [{ key: 'kept', value: '1' }, { key: 'gone', value: '2' }] });
  const [service, settings] = await Promise.all([client.service('changes'), client.settings('changes')]);
  const [first] = service.instances;
  for (const id of 'dac') await register(id);
  await member.api('services/deregister', { service: 'changes', id: 'c' });
  await member.api('config', { application: 'changes', changes: [{ key: 'gone', value: null }, { key: 'added', value: '${kept}' }] });
  await register('e');
  await until('both have followed', () => service.instances.map(({ id }) => id).join('') === 'abde' && settings.has('added'));
  // A whole list would have replaced it.
  assert.equal(service.instances[1], first);
  assert.deepEqual([settings.get('kept'), settings.get('added'), settings.has('gone')], ['1', '1', false]);
});
