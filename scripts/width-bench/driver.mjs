// The driver of the Node.js library, and of locks with node-redis. scripts/width describes its arguments and its protocol.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

import { changes, idle, repeat } from './measure.mjs';

/** @import { Client } from '../../sdk/node/index.js' */

const require = createRequire(import.meta.url);
const workload = process.argv[3];
const size = Number(process.argv[4]);
const name = `${workload}${size}`;
const options = { waitMs: 60_000 };

/** @type {Record<string, (client: Client) => Promise<void>>} */
const workloads = {
  locks: (client) => repeat(size, (key) => client.lock(name, key, () => {}, options)),
  hot: (client) => repeat(size, () => client.lock(name, () => {}, options)),
  elections: (client) => repeat(size, () => client.lead(`/width/${name}`, () => {})),
  registration: (client) =>
    repeat(size, async (number) => {
      const registration = await client.register(name, 1, { id: String(number), address: '127.0.0.1', checks: [{ ttl_ms: 60_000 }] });
      await registration.close();
    }),
  async idle(client) {
    const finished = Promise.withResolvers();
    const holders = [];
    for (let key = 0; key < size; key++) {
      const acquired = Promise.withResolvers();
      const hold = () => {
        acquired.resolve(undefined);
        return finished.promise;
      };
      const holder = client.lock(name, key, hold, options);
      holders.push(holder);
      await Promise.race([acquired.promise, holder]);
    }
    await idle();
    finished.resolve(undefined);
    await Promise.all(holders);
  },
  async view(client) {
    const service = await client.service(`service${size}`);
    await changes(service, (number) => service.instances.length === size + (number % 2));
  },
  async settings(client) {
    const settings = await client.settings(`application${size}`);
    await changes(settings, (number) => settings.getInt('changing.number') === number);
  },
};

async function withQuorate() {
  /** @type {typeof import('../../sdk/node/index.js')} */
  const quorate = require(`${process.env.WIDTH_CHECKOUT}/sdk/node/src/index.js`);
  const client = new quorate.Client();
  await workloads[workload](client);
  await client.close();
}

const COMPARE_AND_DELETE = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1])";
// redis_locks.py explains these.
const BARRIER = [['WAIT', '1', '0'], ['WAITAOF', '1', '1', '0']];
const RETRY_INTERVAL_MS = 10;

/** Each caller has its own connection, because WAITAOF blocks it. */
async function withRedis() {
  const connect = () => require('redis').createClient({ url: `redis://${process.env.WIDTH_REDIS}` }).connect();
  const connections = await Promise.all(Array.from({ length: size }, connect));
  const release = await connections[0].scriptLoad(COMPARE_AND_DELETE);
  await repeat(size, async (number, caller) => {
    /**
     * Returns once the primary and one replica have synced the command. The client pipelines the commands of one tick.
     * @param {string[]} command
     */
    const durably = async (...command) => {
      const replies = await Promise.all([command, ...BARRIER].map((part) => connections[caller].sendCommand(part)));
      return replies[0];
    };
    const key = workload === 'hot' ? 'hot' : `key${number}`;
    const token = randomUUID();
    while (!(await durably('SET', key, token, 'NX', 'PX', '10000'))) {
      await sleep(RETRY_INTERVAL_MS);
    }
    assert.equal(await durably('EVALSHA', release, '1', key, token), 1, 'the lock was lost');
  });
  await Promise.all(connections.map((connection) => connection.close()));
}

await (process.env.WIDTH_SYSTEM === 'redis' ? withRedis() : withQuorate());
process.stdin.destroy();
