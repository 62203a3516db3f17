// The Node.js programs' side of `DefaultClients` in tests/support/chaos/application.py.

const { appendFileSync, existsSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');

const PAUSE_MS = Number(process.env.PAUSE_MS ?? 30);
const url = process.env.REDIS_URL.split('?')[0];
const record = (name, line) => appendFileSync(`records/${name}`, `${line}\n`);
const complain = (name, trouble) =>
  record('errors', `${new Date().toTimeString().slice(0, 8)} ${name}: ${trouble}`);

// Records the errors and lost connections of an ioredis or node-redis client.
function watched(name, client) {
  client.on('error', (error) => complain(name, error));
  client.on('reconnecting', () => complain(name, 'reconnected'));
  return client;
}

// Calls `step` with 1, 2, 3 and so on, and records each number that succeeds.
async function repeat(name, step) {
  for (let number = 1; !existsSync('records/finish'); number++) {
    try {
      await step(number);
      record(name, number);
    } catch (error) {
      complain(name, error);
    }
    await sleep(PAUSE_MS);
  }
  record('finished', name);
}

module.exports = { complain, record, repeat, url, watched };
