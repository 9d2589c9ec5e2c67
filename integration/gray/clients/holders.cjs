// Holds locks with the Node.js library. Each argument is the name of a client.

const { setTimeout: sleep } = require('node:timers/promises');
const { Client } = require('../../../sdk/node/src/index.js');

const HOUR_MS = 3_600_000;
const client = new Client();

function record(name, event) {
  console.log(`${Date.now() / 1000} ${name} ${event} -`);
}

async function work(name, signal) {
  record(name, 'held');
  try {
    await sleep(HOUR_MS, null, { signal });
  } finally {
    record(name, 'lost');
  }
}

async function hold(name) {
  for (;;) {
    try {
      await client.lock(name, ({ signal }) => work(name, signal), { waitMs: Infinity });
    } catch (error) {
      console.error(`${name}: ${error}`);
    }
    await sleep(200);
  }
}

for (const [index, name] of process.argv.slice(2).entries()) {
  setTimeout(hold, 500 * index, name);
}
