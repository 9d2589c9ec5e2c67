// A sidecar whose host name has further addresses, as after its pod was replaced.

import assert from 'node:assert/strict';
import dns from 'node:dns';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { createConnection, setDefaultAutoSelectFamily } from 'node:net';
import { after, test } from 'node:test';
import { connect, hold } from './clients.mjs';
import { Member, launch, until } from './harness.mjs';

const [member] = await Member.ensemble(1);
after(() => member.stop());
const port = Number(member.address.split(':')[1]);

/**
 * Makes an address drop connection attempts: its listener never accepts, and its backlog is full.
 * @param {import('node:test').TestContext} t
 * @param {string} host
 */
async function silence(t, host) {
  const program = `net.createServer().listen({ host: '${host}', port: ${port}, backlog: 1 }, () => {
    fs.writeSync(1, 'listening\\n');
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  })`;
  const { child, lines } = launch([process.execPath, '--eval', program], {});
  await until(`${host} is listening`, () => lines.length);
  const filling = [1, 2, 3].map(() => createConnection(port, host));
  t.after(() => {
    for (const socket of filling) socket.destroy();
    child.kill('SIGKILL');
  });
  await once(filling[0], 'connect');
}

test('addresses that drop packets are skipped, whatever the default of the process', async (t) => {
  await silence(t, '127.0.0.2');
  await silence(t, '127.0.0.3');
  const addresses = ['127.0.0.2', '127.0.0.3', '127.0.0.1'].map((address) => ({ address, family: 4 }));
  /** @type {import('node:net').LookupFunction} */
  const lookup = (_host, { all }, found) => process.nextTick(found, null, all ? addresses : addresses[0].address, 4);
  t.mock.method(dns, 'lookup', lookup);

  for (const isDefault of [true, false]) {
    setDefaultAutoSelectFamily(isDefault);
    const client = connect(t, { address: `localhost:${port}` });

    assert.equal(await client.lock(`default-${isDefault}`, () => 'held', { waitMs: 20_000, ttlMs: 40_000 }), 'held');
  }
});

for (const failure of ['fails', 'hangs']) {
  test(`while DNS ${failure}, only renewals use the last known addresses without TLS`, async (t) => {
    let works = true;
    /** @type {import('node:net').LookupFunction} */
    const lookup = (_host, _options, found) => {
      if (works) process.nextTick(found, null, [{ address: '127.0.0.1', family: 4 }]);
      else if (failure === 'fails') process.nextTick(found, new Error('no name server'));
    };
    t.mock.method(dns, 'lookup', lookup);
    const client = connect(t, { address: `localhost:${port}` });
    const { lock, result } = await hold(client, failure);

    works = false;
    await member.stop();
    await member.start();
    await assert.rejects(client.lock('other', () => {}, { waitMs: 100 }), { code: 'unavailable' });
    const evicted = assert.rejects(result, { reason: 'evicted' });
    await member.api('locks/evict', { path: lock.path, token: lock.token });

    await evicted;
  });
}

test('another sidecar at a known address cannot revoke a lock', async (t) => {
  let works = true;
  /** @type {import('node:net').LookupFunction} */
  const lookup = (_host, _options, found) => {
    process.nextTick(found, works ? null : new Error('no name server'), [{ address: '127.0.0.1', family: 4 }]);
  };
  t.mock.method(dns, 'lookup', lookup);
  const { lock, result } = await hold(connect(t, { address: `localhost:${port}` }), 'moved');
  const evicted = assert.rejects(result, { reason: 'evicted' });
  const other = createServer((_request, response) => {
    response.writeHead(410).end(JSON.stringify({ code: 'lock_lost', reason: 'unknown', error: 'no such lock' }));
  });

  works = false;
  await member.stop();
  await once(other.listen(Number(port)), 'request');
  await once(other.close(), 'close');
  await member.start();
  await member.api('locks/evict', { path: lock.path, token: lock.token });

  await evicted;
});
