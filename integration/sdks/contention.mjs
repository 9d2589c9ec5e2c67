// Python, Node.js and Rust contend for one lock, while each of them in turn suffers each fault as the holder.
//
//   node contention.mjs PYTHON NODE_CONTENDER RUST_CONTENDER
//
// A contender has the arguments KEY, COMMANDS and TTL_MS, and acquires the lock again and again. Every 20 ms, its work reads
// the file COMMANDS/TOKEN. After `finish` it returns. After `block` it first blocks until it reads a byte from standard input,
// and then returns, in Python and Node.js without yielding. It leaves reporting a loss to the library. A contender prints:
//
//   held TOKEN BEFORE AFTER    the library claimed the lock between these microseconds of the monotonic clock
//   unheld TOKEN BEFORE AFTER  the library did not
//   blocked TOKEN              the work is about to block
//   returned, interrupted      the result of the call

import assert from 'node:assert/strict';
import { openSync, readFileSync, renameSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Member, directory, launch, until } from '../../sdk/node/test/harness.mjs';

const KEY = 'order 7/a%2F😀.';
const TTL_MS = 2000;
const [python, nodeContender, rustContender] = process.argv.slice(2);
const pythonContender = new URL('contender.py', import.meta.url).pathname;
const log = join(directory, 'contenders.log');

/**
 * One call in which the work started. It certainly claimed the lock at or before `first`, and at or after `last`.
 * @typedef {{ token: number, owner: Contender, first: number, last: number, isBlocked?: true, sawLoss?: true, result?: string }} Term
 */

/** @type {Map<number, Term>} */
const terms = new Map();

class Contender {
  /** @type {Term | undefined} */
  term;

  /**
   * @param {string} name
   * @param {string[]} command
   * @param {Member} member
   */
  constructor(name, command, member) {
    this.name = name;
    this.member = member;
    const env = { QUORATE_HTTP: member.address, QUORATE_ENDPOINT: member.endpoint };
    this.launch = () => launch([...command, KEY, directory, `${TTL_MS}`], env, openSync(log, 'a'));
    this.process = this.launch();
  }

  /** Processes the output so far. */
  read() {
    const { child, lines } = this.process;
    assert.equal(child.exitCode, null, `${this.name} exited`);
    for (const line of lines.splice(0)) {
      const [word, ...numbers] = line.split(' ');
      if (numbers.length === 0) {
        if (this.term) this.term.result = word;
        this.term = undefined;
        continue;
      }
      const [token, before, after] = numbers.map(Number);
      assert.ok(!terms.has(token) || terms.get(token) === this.term, `the token ${token} was granted twice`);
      const term = this.term = terms.get(token) ?? { token, owner: this, first: Infinity, last: -Infinity };
      terms.set(token, term);
      if (word === 'blocked') term.isBlocked = true;
      else if (word === 'unheld') term.sawLoss = true;
      else [term.first, term.last] = [Math.min(term.first, after), before];
      assert.ok(!(word === 'held' && term.sawLoss), `${this.name} claimed the token ${token} again after its loss`);
    }
  }
}

const members = await Member.ensemble(3);
const contenders = [
  new Contender('Python (blocking)', [python, pythonContender, 'blocking'], members[0]),
  new Contender('Python (asyncio)', [python, pythonContender, 'asyncio'], members[1]),
  new Contender('Node.js', [process.execPath, nodeContender], members[2]),
  new Contender('Rust', [rustContender], members[0]),
];

/** Returns the terms that claimed the lock, by token, after checking that each ended before the next began. */
function history() {
  for (const contender of contenders) contender.read();
  const claims = [...terms.values()].filter(({ first }) => first < Infinity).sort((a, b) => a.token - b.token);
  claims.slice(1).forEach((next, i) => {
    const { owner, token, last } = claims[i];
    const overlap = `${(last - next.first) / 1000} ms after ${next.owner.name} had claimed the token ${next.token}`;
    assert.ok(last < next.first, `${owner.name} claimed the token ${token} ${overlap}`);
  });
  return claims;
}

/**
 * @param {Term} term
 * @param {'finish' | 'block'} command
 */
function tell({ token }, command) {
  writeFileSync(join(directory, 'command'), command);
  renameSync(join(directory, 'command'), join(directory, `${token}`));
}

/**
 * Lets other holders finish until this contender is seen holding the lock.
 * @param {Contender} contender
 */
function turnOf(contender) {
  const since = Number(process.hrtime.bigint() / 1000n);
  return until(`${contender.name} holds the lock`, () => {
    const term = history().at(-1);
    if (term && term.owner !== contender) tell(term, 'finish');
    return term?.owner === contender && !term.result && term.last > since ? term : undefined;
  });
}

/** @param {Term} term */
const successor = (term) => until(`another holder follows ${term.owner.name}`, () => history().some(({ token }) => token > term.token));
/** @param {Term} term */
const result = (term) => until(`the call of ${term.owner.name} ends`, () => (history(), term.result));

/**
 * Checks that a holder that has been replaced reports the loss.
 * @param {Term} term
 */
async function reportsLoss(term) {
  assert.equal(await result(term), 'interrupted', `${term.owner.name} did not report the loss of the token ${term.token}`);
}

/**
 * @param {Term} term
 * @param {NodeJS.Signals} signal
 */
async function restart(term, signal) {
  await term.owner.member.stop(signal);
  await term.owner.member.start();
  // Whether the lock survives depends on the speed of the restart.
  const isReplaced = history().some(({ token }) => token > term.token) && !term.result;
  tell(term, 'finish');
  await (isReplaced ? reportsLoss(term) : result(term));
  return true;
}

/**
 * Each returns false if it missed the holder, because a loaded machine had already cost it the lock.
 * @type {Record<string, (term: Term) => Promise<boolean>>}
 */
const faults = {
  async 'is killed'(term) {
    const { owner } = term;
    owner.process.child.kill('SIGKILL');
    await owner.process.exited;
    owner.read();
    [owner.process, owner.term] = [owner.launch(), undefined];
    await successor(term);
    return !term.result;
  },

  async 'is paused'(term) {
    term.owner.process.child.kill('SIGSTOP');
    await successor(term);
    const wasHit = !term.result;
    tell(term, 'finish');
    term.owner.process.child.kill('SIGCONT');
    await reportsLoss(term);
    return wasHit;
  },

  async 'blocks'(term) {
    tell(term, 'block');
    await until(`${term.owner.name} blocks`, () => (history(), term.isBlocked || term.result));
    if (!term.isBlocked) return false;
    await successor(term);
    term.owner.process.child.stdin?.write('\n');
    await reportsLoss(term);
    return true;
  },

  'has its sidecar stopped': (term) => restart(term, 'SIGTERM'),
  'has its sidecar killed': (term) => restart(term, 'SIGKILL'),
};

try {
  for (const [fault, inject] of Object.entries(faults)) {
    for (const contender of contenders) {
      let term, attempts = 0;
      do assert.ok(attempts++ < 10, `${contender.name} keeps losing the lock without a fault`);
      while (!await inject(term = await turnOf(contender)));
      console.log(`${contender.name} ${fault} with the token ${term.token}: ${term.result ?? 'replaced'}`);
    }
  }
  // All of them have recovered, and can finish their work.
  for (const contender of contenders) {
    await until(`${contender.name} finishes its work`, async () => {
      const term = await turnOf(contender);
      tell(term, 'finish');
      return await result(term) === 'returned';
    });
  }
  for (const { owner, token, sawLoss, result } of terms.values()) {
    assert.ok(!(sawLoss && result === 'returned'), `${owner.name} did not report the loss of the token ${token}`);
  }
  console.log(`${history().length} holders in ${Math.round(process.uptime())} s, with rising tokens and no overlap`);
} catch (error) {
  console.error(readFileSync(log, 'utf8').slice(-4000), error);
  process.exitCode = 1;
}
process.exit();
