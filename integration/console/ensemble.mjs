// Starts real `quorate` processes on loopback.

import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { BINARY, isFree, launch } from '../../sdk/node/test/harness.mjs';

/** @import { ChildProcess } from 'node:child_process' */

export const TIMEOUT_MS = 30_000;

/**
 * Retries `check` until it does not throw, and returns its result.
 *
 * @template T
 * @param {() => T | Promise<T>} check
 */
export async function eventually(check) {
  const deadline = Date.now() + TIMEOUT_MS;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
      await sleep(100);
    }
  }
}

/**
 * Chooses a number such that the ports at these offsets from it are free. They are below the range for outgoing connections.
 *
 * @param {number[]} offsets
 */
function freePortBase(offsets) {
  return eventually(async () => {
    const base = 10_000 + Math.floor(Math.random() * 20_000);
    for (const offset of offsets) assert.ok(await isFree(base + offset), `port ${base + offset} is in use`);
    return base;
  });
}

export class Ensemble {
  directory = mkdtempSync(join(tmpdir(), 'quorate-console-'));
  /** @type {ChildProcess[]} */
  processes = [];
  /** The gRPC endpoint and the console of the first member. */
  endpoint = '';
  url = '';
  /** The variables with which commands present the operator's certificate. */
  #credentials = {};

  /**
   * Starts `quorate dev`, and reads the URL of the console from its output.
   *
   * @param {...string} flags
   */
  async startDev(...flags) {
    const base = await freePortBase([0, 100, 200, 300].flatMap((offset) => [offset + 1, offset + 2, offset + 3]));
    this.endpoint = `http://127.0.0.1:${base + 1}`;
    const dev = this.spawn('dev', '--port-base', String(base), ...flags);
    this.url = await eventually(() => dev.output.match(/Console: +(http:\S+)\/\n/)?.[1] ?? assert.fail(dev.output));
  }

  /** Starts two voters as separate processes, so that killing one loses the quorum. Each audits all writes. */
  async startPair() {
    const base = await freePortBase([11, 12, 21, 22, 31, 32, 41, 42]);
    const address = (offset) => `127.0.0.1:${base + offset}`;
    this.endpoint = `http://${address(11)}`;
    this.url = `http://${address(41)}`;
    const members = [1, 2].map((id) => {
      const flags = {
        id,
        ensemble: `1=${address(21)},2=${address(22)}`,
        'data-dir': join(this.directory, `member-${id}`),
        'client-addr': address(10 + id),
        'peer-addr': address(20 + id),
        'admin-addr': address(30 + id),
        'http-addr': address(40 + id),
        audit: 'writes',
        'audit-file': join(this.directory, `audit-${id}`),
      };
      return this.spawn('serve', ...Object.entries(flags).map(([name, value]) => `--${name}=${value}`));
    });
    await this.run('init');
    // The first member learns of the second's readiness only at its next poll.
    await eventually(async () => {
      const overview = await this.api('overview');
      assert.equal(overview.members.filter(({ ready }) => ready).length, 2, members[0].output);
    });
    return members;
  }

  /**
   * Starts one member with TLS. Commands then run as its operator.
   *
   * @param {...string} flags
   */
  async startWithTls(...flags) {
    const base = await freePortBase([1, 2, 3, 4]);
    const address = (offset) => `127.0.0.1:${base + offset}`;
    const file = (name) => join(this.directory, name);
    this.endpoint = `https://${address(1)}`;
    this.url = `https://${address(4)}`;
    await this.run('tls', 'init', '--dir', this.directory);
    await this.run('tls', 'issue', 'operator', '--dir', this.directory, '--authority', file('authority.pem'));
    const settings = {
      id: 1,
      ensemble: `1=${address(2)}`,
      'data-dir': file('member-1'),
      'client-addr': address(1),
      'peer-addr': address(2),
      'admin-addr': address(3),
      'http-addr': address(4),
      'tls-authority': file('authority.pem'),
    };
    const member = this.spawn('serve', ...Object.entries(settings).map(([name, value]) => `--${name}=${value}`), ...flags);
    this.#credentials = {
      QUORATE_TLS_CA: file('ca.pem'),
      QUORATE_TLS_CERT: file('operator.pem'),
      QUORATE_TLS_KEY: file('operator-key.pem'),
    };
    await this.run('init').catch((error) => assert.fail(`${error}\n${member.output}`));
    return member;
  }

  /**
   * Starts a long-running command, and collects what it prints in `output`.
   *
   * @param {...string} args
   */
  spawn(...args) {
    const child = Object.assign(launch([BINARY, ...args], this.#environment(), 'pipe').child, { output: '' });
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (text) => (child.output += text));
    this.processes.push(child);
    return child;
  }

  /**
   * Runs a command that must succeed, and returns what it prints.
   *
   * @param {...string} args
   */
  async run(...args) {
    return (await promisify(execFile)(BINARY, args, { env: this.#environment(), timeout: TIMEOUT_MS })).stdout.trim();
  }

  /**
   * Starts `quorate lock`, and waits until it has joined the queue.
   *
   * @param {string} path
   * @param {...string} flags
   */
  async contend(path, ...flags) {
    const child = this.spawn('lock', path, ...flags, '--', 'sleep', '600');
    const entry = await eventually(async () => {
      const { locks } = await this.api(`locks?at=${encodeURIComponent(path)}`);
      return locks[0]?.queue.find(({ pid }) => pid === child.pid) ?? assert.fail(child.output);
    });
    return { child, ...entry };
  }

  /**
   * Sends a request that must succeed: a POST if it has a body.
   *
   * @param {string} route
   * @param {object} [body]
   */
  async api(route, body) {
    const post = { method: 'POST', headers: { 'Content-Type': 'application/json' }, body: JSON.stringify(body) };
    const response = await fetch(`${this.url}/api/v1/${route}`, body && post);
    const text = await response.text();
    assert.equal(response.status, 200, text);
    return JSON.parse(text);
  }

  async stop() {
    const running = this.processes.filter((child) => child.exitCode === null && child.signalCode === null);
    await Promise.all(running.map((child) => child.kill('SIGKILL') && once(child, 'exit')));
    rmSync(this.directory, { recursive: true, force: true });
  }

  #environment() {
    return { ...process.env, ...this.#credentials, QUORATE_ENDPOINT: this.endpoint, TMPDIR: this.directory };
  }
}
