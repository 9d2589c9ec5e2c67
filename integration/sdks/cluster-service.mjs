// A service with two workers under the cluster module. Each worker registers, takes a lock per request, and is a
// candidate for leader. SIGHUP replaces the workers one at a time, and SIGTERM stops the service.

import cluster from 'node:cluster';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { setTimeout as sleep } from 'node:timers/promises';
import { Client, LockError } from 'quorate';

/** @import { Worker } from 'node:cluster' */
/** @import { Lock } from 'quorate' */

const name = String(process.env.SERVICE);
const port = Number(process.env.PORT);
const ttlMs = Number(process.env.TTL_MS);

await (cluster.isPrimary ? supervise() : serve());

async function supervise() {
  const workers = await Promise.all([startWorker(), startWorker()]);
  process.on('SIGHUP', async () => {
    for (const [index, old] of workers.entries()) {
      workers[index] = await startWorker();
      await stopWorker(old);
    }
    report('reloaded');
  });
  process.once('SIGTERM', () => Promise.all(workers.map(stopWorker)));
  report('ready');
}

async function startWorker() {
  const worker = cluster.fork();
  await once(worker, 'message');
  return worker;
}

/** @param {Worker} worker */
async function stopWorker(worker) {
  worker.process.kill('SIGTERM');
  const [code] = await once(worker, 'exit');
  if (code !== 0) process.exitCode = 1;
}

async function serve() {
  const client = new Client();
  const server = createServer((_request, response) => {
    client.lock(name, randomUUID(), () => sleep(20)).then(
      () => response.end(String(process.pid)),
      (error) => response.writeHead(500).end(error.message),
    );
  });
  await once(server.listen(port, '127.0.0.1'), 'listening');
  const registration = await client.register(name, port, { address: '127.0.0.1' });
  const campaigning = campaign(client);
  const terminated = once(process, 'SIGTERM');
  process.send?.('ready');

  await terminated;
  server.prependListener('request', (_request, response) => response.setHeader('Connection', 'close'));
  await registration.close();
  await sleep(500);
  await once(server.close(), 'close');
  await client.close();
  await campaigning;
  cluster.worker?.disconnect();
}

/** @param {Client} client */
async function campaign(client) {
  for (;;) {
    try {
      await client.lead(`/${name}/leader`, lead, { ttlMs });
    } catch (error) {
      if (!(error instanceof LockError)) throw error;
      report('interrupted', { reason: error.reason });
      if (error.reason === 'aborted') return;
    }
  }
}

/** @param {Lock} lock */
async function lead(lock) {
  const { token } = lock;
  // The time is read first, so that a pause after the check cannot make a step look late.
  for (let at = Date.now(); lock.held; at = Date.now()) {
    report('step', { token, at });
    await sleep(50);
  }
  // The last batch takes more than a second.
  await sleep(1500);
  report('stopped', { token });
}

/**
 * @param {string} event
 * @param {object} [fields]
 */
function report(event, fields) {
  console.log(JSON.stringify({ event, pid: process.pid, at: Date.now(), ...fields }));
}
