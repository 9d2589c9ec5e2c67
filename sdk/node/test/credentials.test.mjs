import assert from 'node:assert/strict';
import { copyFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { createConnection, createServer } from 'node:net';
import { join } from 'node:path';
import { pipeline } from 'node:stream';
import { test } from 'node:test';
import { inspect, types } from 'node:util';
import { Client } from 'quorate';
import { PATIENT, connect, hold } from './clients.mjs';
import { Member, directory, freePort, quorate, until } from './harness.mjs';

/** @param {string} name */
const file = (name) => join(directory, name);

/**
 * Calls `create` with these environment variables.
 * @template T
 * @param {Record<string, string>} variables
 * @param {() => T} create
 */
function withEnvironment(variables, create) {
  Object.assign(process.env, variables);
  try {
    return create();
  } finally {
    for (const name of Object.keys(variables)) delete process.env[name];
  }
}

test('the package is CommonJS, because Jest cannot require an ES module', () => {
  const required = createRequire(import.meta.url)('quorate');
  assert.ok(required.Client === Client && !types.isModuleNamespaceObject(required));
});

test('an invalid environment is reported without its secrets', () => {
  /** @type {[Record<string, string>, RegExp][]} */
  const cases = [
    [{ QUORATE_TOKEN: 'hunter2 hunter2' }, /invalid token/],
    [{ QUORATE_TOKEN: 'hunter2', QUORATE_HTTP: 'sidecar.invalid:7601' }, /plaintext/],
    [{ QUORATE_HTTP: 'http://ann:hunter2@localhost' }, /invalid address/],
    [{ QUORATE_TOKEN_FILE: file('missing') }, /ENOENT/],
    [{ QUORATE_HTTP: 'https://localhost', QUORATE_TLS_CERT: 'web.pem' }, /set both/],
    [{ QUORATE_NAMESPACE: 'shop' }, /no namespaces/],
    [{ QUORATE_NAMESPCE: 'hunter2' }, /QUORATE_NAMESPCE; did you mean QUORATE_NAMESPACE/],
    [{ QOURATE_NAMESPACE: 'hunter2' }, /did you mean QUORATE_NAMESPACE/],
    [{ QUORATE_HTPP: 'hunter2:7601' }, /did you mean QUORATE_HTTP/],
    [{ QUORATE_HTTP: 'localhost:7601/hunter2' }, /invalid address/],
  ];
  for (const [variables, expected] of cases) {
    assert.throws(() => withEnvironment(variables, () => new Client()), (error) => expected.test(`${error}`) && !inspect(error).includes('hunter2'));
  }
});

test('the variables of other programs are ignored', () => {
  const names = ['QUORATE_HTTP_ADDR', 'QUORATE_HTTP_2', 'QUORATE_PORT', 'QUORATE_SERVICE_PORT_HTTP', 'QUOTE_NAMESPACE'];
  const others = Object.fromEntries(names.map((name) => [name, 'value']));
  const harmless = { QUORATE_NAMESPCE: '', QUORATE_HTTPS: 'localhost:1', QUORATE_HTTP: 'localhost:1' };
  assert.doesNotThrow(() => withEnvironment({ ...others, ...harmless }, () => new Client()));
});

test('a misspelled option does not select the default sidecar', () => {
  assert.throws(() => new Client(/** @type {any} */ ({ url: 'localhost:1' })), /unknown option url/);
});

test("a team's token is rotated while it holds a lock and follows its settings", async (t) => {
  const [member] = await Member.ensemble(1);
  t.after(() => member.stop());
  writeFileSync(file('policy.toml'), `mode = "on"
    [web]
    who = ["token:web"]
    read = ["/config/application", "/config/web"]
    write = ["/locks/web", "/services/web", "/web"]`);
  await member.run('upgrade', 'finish');
  const first = await member.run('access', 'token', 'web');
  await member.run('access', 'apply', file('policy.toml'));
  const [{ id }] = JSON.parse(await member.run('access', 'show', '--output', 'json')).tokens;
  writeFileSync(file('token'), `${first}\n`);
  const client = withEnvironment({ QUORATE_TOKEN_FILE: `"${file('token')}"`, QUORATE_TOKEN: 'ignored' }, () => connect(t, member));
  const outdated = withEnvironment({ QUORATE_TOKEN: first }, () => connect(t, member));
  await outdated.lock('web', 1, () => {}, PATIENT);
  await assert.rejects(client.lock('other', 1, () => {}), { kind: 'rejected' });
  await assert.rejects(client.settings('other'), { code: 'forbidden' });
  await client.register('web', 1, { address: '127.0.0.1', checks: [] });
  const [settings, election] = await Promise.all([client.settings('web'), client.election('/web/leader')]);
  const { lock, finish } = await hold(client, 'web/a');
  const waiter = client.lock('web/a', () => 'granted', PATIENT);
  await member.queueHas(lock.path, 2);

  // The file receives the new token only after the old one has been revoked.
  const second = await member.run('access', 'token', 'web');
  await member.run('access', 'revoke', 'web', id);
  await until('the old token is rejected', () => client.warnings.length > 0);
  writeFileSync(file('token'), second);

  await member.api('config', { application: 'web', changes: [{ key: 'color', value: 'red' }] });
  await until('the settings follow', () => settings.has('color'));
  await finish();
  assert.equal(await waiter, 'granted');
  await client.lead('/web/leader', ({ token }) => until('the leader is visible', () => election.leader?.token === token), PATIENT);
  const rejection = await outdated.lock('web', 1, () => {}).catch((error) => error);
  assert.equal(rejection.kind, 'rejected');
  assert.ok(!inspect([rejection, client, outdated], { depth: 9, showHidden: true }).includes(first));
});

test('TLS verifies the sidecar, presents a certificate that can be replaced, and reuses its connections', async (t) => {
  await quorate('tls', 'init');
  await quorate('tls', 'issue', 'web');
  const [member] = await Member.ensemble(1, '--tls-authority', file('authority.pem'), '--tls-only', '--client-auth', 'certificate');
  t.after(() => member.stop());
  const sidecar = { address: `https://${member.address}` };
  await assert.rejects(connect(t, sidecar).service('web', { waitMs: 0 }), /certificate/);

  // The sidecar does not trust the first certificate.
  await quorate('tls', 'init', '--dir', file('other'));
  await quorate('tls', 'issue', 'own', '--authority', file('other/authority.pem'));
  const variables = { QUORATE_TLS_CA: file('ca.pem'), QUORATE_TLS_CERT: file('own.pem'), QUORATE_TLS_KEY: file('own-key.pem') };
  const client = withEnvironment(variables, () => connect(t, sidecar));
  await assert.rejects(client.service('web', { waitMs: 0 }));
  for (const suffix of ['.pem', '-key.pem']) copyFileSync(file(`web${suffix}`), file(`own${suffix}`));
  assert.ok(await client.lock('tls', (lock) => lock.held, PATIENT));

  let connections = 0;
  const target = new URL(sidecar.address);
  const port = await freePort();
  const relay = createServer((socket) => {
    connections++;
    pipeline(socket, createConnection(Number(target.port), target.hostname), socket, () => {});
  }).listen(port, '127.0.0.1');
  t.after(() => relay.close());
  const relayed = withEnvironment(variables, () => connect(t, { address: `https://127.0.0.1:${port}` }));
  for (let key = 0; key < 20; key++) await relayed.lock('tls', key, () => {}, PATIENT);
  assert.ok(connections <= 4, `${connections} connections`);
});

test('a burst of acquisitions makes few TLS handshakes at a time, and can be cancelled meanwhile', async (t) => {
  /** @type {import('node:net').Socket[]} */
  const sockets = [];
  const port = await freePort();
  const silent = createServer((socket) => sockets.push(socket.on('error', () => {}))).listen(port, '127.0.0.1');
  t.after(() => (silent.close(), sockets.forEach((socket) => socket.destroy())));
  const [client, caller] = [connect(t, { address: `https://127.0.0.1:${port}` }), new AbortController()];
  for (let key = 0; key < 8; key++) client.lock('burst', key, () => {}, PATIENT).catch(() => {});
  const later = Array.from({ length: 40 }, (_, key) => client.lock('later', key, () => {}, { ...PATIENT, signal: caller.signal }));
  await until('the first ones connect', () => sockets.length >= 1);
  caller.abort();
  await Promise.all(later.map((result) => assert.rejects(result, { name: 'AbortError' })));
  assert.ok(sockets.length <= 2);
});
