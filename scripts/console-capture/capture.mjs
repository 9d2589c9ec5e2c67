// Starts `quorate dev --demo`, and saves a screenshot of the console's overview. scripts/console-image runs it.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

/** @import { Readable } from 'node:stream' */

// Unlike `import`, this searches NODE_PATH. The type checker does not, and would try to resolve a call named `require`.
const load = createRequire(import.meta.url);
const { chromium } = load('playwright-core');

const VIEWPORT = { width: 1280, height: 620 };
// The charts show only the time since the page was opened.
const CHART_MS = 30_000;
// The alternative text in docs/operations/console.md names these problems.
const PROBLEMS = ['rejected the current settings', '/jobs/export-ledger'];

/**
 * Reads the URL of the console from the demo's output.
 *
 * @param {Readable} output
 * @returns {Promise<string>}
 */
async function consoleUrl(output) {
  const lines = [];
  for await (const line of createInterface({ input: output })) {
    const url = line.match(/Console: +(http:\S+)/)?.[1];
    if (url) return url;
    lines.push(line);
  }
  throw new Error(`the demo exited before it printed the URL of the console:\n${lines.join('\n')}`);
}

/**
 * @param {string} url
 * @param {string} path
 * @returns {Promise<void>}
 */
async function capture(url, path) {
  const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, args: ['--disable-gpu'] });
  try {
    const page = await browser.newPage({ viewport: VIEWPORT, colorScheme: 'light' });
    await page.goto(url);
    await sleep(CHART_MS);
    for (const problem of PROBLEMS) await page.getByRole('list', { name: 'Problems' }).getByText(problem).first().waitFor();
    await page.getByText('3 of 3 members are ready').waitFor();
    await page.screenshot({ path });
  } finally {
    await browser.close();
  }
}

const [binary, image] = process.argv.slice(2);
// Otherwise, the demo would share the path of its Unix socket with a developer's `quorate dev`.
const directory = mkdtempSync(join(tmpdir(), 'quorate-'));
const demo = spawn(binary, ['dev', '--demo'], { env: { TMPDIR: directory }, stdio: ['ignore', 'ignore', 'pipe'] });
const exited = once(demo, 'exit');
try {
  const url = await consoleUrl(demo.stderr);
  demo.stderr.resume();
  await capture(url, image);
} finally {
  demo.kill();
  await exited;
  rmSync(directory, { recursive: true });
}
