// Compiles only if the source provides everything that index.d.ts declares, and if the declarations reject misuse.

import * as declared from 'quorate';
import * as source from '../src/index.js';

source satisfies typeof declared;

export async function usage(client: declared.Client): Promise<string> {
  // @ts-expect-error: a key that is missing
  await client.lock('orders', undefined, () => {});
  // @ts-expect-error: times are in milliseconds, and say so
  await client.lock('orders', () => {}, { ttl: 10 });
  return client.lock('orders', 42, async (lock) => lock.token.toFixed());
}
