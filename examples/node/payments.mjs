// The Express service `payments`, which calls the FastAPI service `orders` in examples/python. Start `quorate dev` first.
//
//   cd examples/node && npm install --no-save --install-links ../../sdk/node express && node payments.mjs
//   curl -X POST localhost:8081/payments/42

import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import express from 'express';
import { Client, QuorateError } from 'quorate';

const port = Number(process.env.PORT ?? 8081);

const client = new Client();
const [settings, orders] = await Promise.all([client.settings('payments'), client.service('orders')]);

const app = express();

app.post('/payments/:order', async (request, response) => {
  const { order } = request.params;
  const payment = await client.lock('payments', order, async ({ token, signal }) => {
    const found = await fetch(`${orders.pick().uri}/orders/${encodeURIComponent(order)}`, { signal });
    if (!found.ok) throw new Error(`cannot read the order: status ${found.status}`);
    // Store the token with the payment, so that the database can reject a former holder.
    return { token, order: await found.json(), provider: settings.get('provider', 'card') };
  });
  response.json(payment);
});

app.use(/** @type {express.ErrorRequestHandler} */ ((error, _request, response, next) => {
  if (!(error instanceof QuorateError)) return next(error);
  const { status, publicMessage } = error;
  // This header lets Quorate's callers retry a PUT or DELETE.
  if (status === 503) response.set('Retry-After', '1');
  response.status(status).json({ error: publicMessage });
}));

const server = app.listen(port, process.env.HOST ?? '0.0.0.0');
await once(server, 'listening');
const registration = await client.register('payments', port);

await Promise.race([once(process, 'SIGINT'), once(process, 'SIGTERM')]);
// A caller could otherwise keep its connection, and thus this process, alive.
server.prependListener('request', (_request, response) => response.setHeader('Connection', 'close'));
// Callers take a moment to see the removal, and their last requests still need the client.
await registration.close();
await sleep(500);
await once(server.close(), 'close');
await client.close();
