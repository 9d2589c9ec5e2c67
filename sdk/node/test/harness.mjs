// Runs real sidecars for tests. QUORATE names the binary, and PORT_BASE the first of two hundred ports.

import { execFile, spawn } from 'node:child_process';
import { createHash, randomInt } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, openSync, closeSync, readFileSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

export const BINARY = resolve(process.env.QUORATE ?? new URL('../../../target/debug/quorate', import.meta.url).pathname);
const OPERATOR = 'operator:secret';
for (const name of Object.keys(process.env)) if (name.startsWith('QUORATE_')) delete process.env[name];

/** A temporary directory, which is removed at exit. */
export const directory = mkdtempSync(join(tmpdir(), 'quorate-node-'));
/** @type {import('node:child_process').ChildProcess[]} */
const children = [];
process.on('exit', () => {
  for (const child of children) child.kill('SIGKILL');
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));

/**
 * Waits until `probe` returns a truthy value.
 * @template T
 * @param {string} what
 * @param {() => T | Promise<T>} probe
 * @returns {Promise<NonNullable<T>>}
 */
export async function until(what, probe) {
  for (const end = performance.now() + 60_000; performance.now() < end; await sleep(20)) {
    const value = await probe();
    if (value) return value;
  }
  throw new Error(`timed out waiting until ${what}`);
}

// Below the ephemeral ports, so that no outgoing connection takes a port during a restart.
const portBase = Number(process.env.PORT_BASE ?? 20_000 + 1000 * randomInt(10));
let portOffset = randomInt(200);

/** @returns {Promise<number>} */
export async function freePort() {
  const port = portBase + portOffset++ % 200;
  return await isFree(port) ? port : freePort();
}

/** @param {number} port */
export async function isFree(port) {
  const server = createServer().listen(port, '127.0.0.1');
  const listens = await once(server, 'listening').then(() => true, () => false);
  await new Promise((closed) => server.close(closed));
  return listens;
}

/**
 * Starts a program, and collects the lines that it prints.
 * @param {string[]} command
 * @param {Record<string, string>} env
 * @param {'inherit' | 'pipe' | number} [stderr]
 */
export function launch([program, ...args], env, stderr = 'inherit') {
  const child = spawn(program, args, { env: { ...process.env, ...env }, stdio: ['pipe', 'pipe', stderr] });
  children.push(child);
  /** @type {string[]} */
  const lines = [];
  createInterface(/** @type {NodeJS.ReadableStream} */ (child.stdout)).on('line', (line) => lines.push(line));
  return { child, lines, exited: once(child, 'close') };
}

/**
 * Runs the `quorate` command in the temporary directory, and returns its output.
 * @param {...string} args
 */
export async function quorate(...args) {
  return (await promisify(execFile)(BINARY, args, { cwd: directory })).stdout.trim();
}

export class Member {
  /** @type {ReturnType<typeof launch> | undefined} */
  process;

  /**
   * Starts an ensemble that grants TTLs from 2 to 40 s.
   * @param {number} size
   * @param {...string} flags
   */
  static async ensemble(size, ...flags) {
    /** @type {string[]} */
    const addresses = [];
    for (let i = 0; i < 4 * size; i++) addresses.push(`127.0.0.1:${await freePort()}`);
    const peers = addresses.splice(0, size);
    const digest = `operator:${createHash('sha1').update(OPERATOR).digest('base64')}`;
    flags.push('--ensemble', peers.map((peer, i) => `${i + 1}=${peer}`).join(), '--super-digest', digest, '--session-timeout-min-ms', '2000');
    const members = peers.map((peer, i) => new Member(addresses.splice(0, 3), ['--id', `${i + 1}`, '--peer-addr', peer, ...flags]));
    await Promise.all([...members.map((member) => member.start()), members[0].init()]);
    return members;
  }

  /**
   * @param {string[]} addresses
   * @param {string[]} flags
   */
  constructor([http, client, admin], flags) {
    this.address = http;
    this.endpoint = `http://${client}`;
    this.data = join(directory, http.split(':')[1]);
    this.flags = ['--data-dir', this.data, '--http-addr', http, '--client-addr', client, '--admin-addr', admin, ...flags];
  }

  async start() {
    const log = openSync(`${this.data}.log`, 'w');
    const { child } = this.process = launch([BINARY, 'serve', ...this.flags], { QUORATE_ADVERTISE: '127.0.0.1' }, log);
    closeSync(log);
    await until('the member is ready', () => {
      const text = readFileSync(`${this.data}.log`, 'utf8');
      if (child.exitCode !== null) throw new Error(`the member exited:\n${text}`);
      return /^ready/m.test(text);
    });
  }

  /** Creates the ensemble. An empty member's `start` resolves only afterwards. */
  async init() {
    if (!this.flags.includes('--tls-authority')) return this.run('init');
    await quorate('tls', 'issue', 'operator');
    const endpoint = this.endpoint.replace('http:', 'https:');
    return quorate('init', '--endpoint', endpoint, '--tls-ca=ca.pem', '--tls-cert=operator.pem', '--tls-key=operator-key.pem');
  }

  /** @param {NodeJS.Signals} signal */
  async stop(signal = 'SIGKILL') {
    this.process?.child.kill(signal);
    await this.process?.exited;
  }

  /**
   * Runs a command as an operator.
   * @param {...string} args
   */
  run(...args) {
    return quorate('--endpoint', this.endpoint, '--auth', OPERATOR, ...args);
  }

  /**
   * Sends a request as an operator.
   * @param {string} route
   * @param {object} [body]
   * @returns {Promise<any>}
   */
  async api(route, body) {
    const headers = { 'content-type': 'application/json', authorization: `Basic ${btoa(OPERATOR)}` };
    const response = await fetch(`http://${this.address}/api/v1/${route}`, { method: body ? 'POST' : 'GET', headers, body: JSON.stringify(body) });
    if (!response.ok) throw new Error(await response.text());
    return response.json();
  }

  /**
   * Waits until a lock has this many holders and waiters.
   * @param {string} path
   * @param {number} length
   */
  async queueHas(path, length) {
    const queue = async () => (await this.api(`locks?at=${encodeURIComponent(path)}`)).locks[0]?.queue ?? [];
    await until(`${path} has ${length} contenders`, async () => (await queue()).length === length);
  }
}
