// A test fixture that runs `quorate dev`. Copy it into your project. QUORATE names the binary if it is not on the PATH.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';

/**
 * Starts an empty ensemble of one member, and waits until it is ready.
 * @param {number} portBase the member uses six ports, from `portBase + 1` to `portBase + 601` in steps of 100
 * @returns {Promise<{ address: string, stop: () => Promise<void> }>} `address` is that of the HTTP API
 */
export async function startQuorate(portBase) {
  const args = ['dev', '--members', '1', '--port-base', String(portBase), '--log-level', 'warn'];
  const server = spawn(process.env.QUORATE ?? 'quorate', args, { stdio: ['ignore', 'pipe', 'inherit'] });
  await once(server, 'spawn');
  const exited = once(server, 'exit');
  process.once('exit', () => server.kill());

  const stop = async () => {
    server.kill();
    await exited;
  };
  for await (const line of createInterface(server.stdout)) {
    if (line.startsWith('ready')) return { address: `127.0.0.1:${portBase + 501}`, stop };
  }
  throw new Error(`quorate dev exited before it was ready; check that the ports above ${portBase} are free`);
}
