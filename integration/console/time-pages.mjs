// Prints how long each page of a running console takes to draw, on a first visit and as the median of five more.
//
//   CHROMIUM=/usr/bin/chromium NODE_PATH=target/peers/console/node_modules node integration/console/time-pages.mjs URL

import { launch } from './browser.mjs';

const VISITS = 6;

const browser = await launch();
const page = await browser.newPage();
console.log(`${'page'.padEnd(12)}${['first, ms', 'median, ms', 'rows'].map((title) => title.padStart(12)).join('')}`);
for (const name of ['overview', 'services', 'locks', 'jobs', 'settings', 'nodes', 'sessions']) {
  const times = [];
  for (let visit = 0; visit < VISITS; visit++) {
    await page.goto('about:blank');
    await page.goto(`${process.argv[2]}/#/${name}`, { waitUntil: 'commit' });
    // The navigation marks a page as current when it is drawn.
    const drawn = await page.waitForFunction(() => globalThis.document.querySelector('.sidebar [aria-current]') && performance.now());
    times.push(await drawn.jsonValue());
  }
  const heading = await page.locator('h1').innerText();
  const median = times.slice(1).sort((a, b) => a - b)[Math.floor((VISITS - 1) / 2)];
  const figures = [times[0], median, await page.locator('.row').count()];
  console.log(`${name.padEnd(12)}${figures.map((figure) => figure.toFixed(0).padStart(12)).join('')}  ${heading}`);
}
await browser.close();
