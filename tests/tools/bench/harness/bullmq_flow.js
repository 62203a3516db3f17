// Keeps a BullMQ queue busy: CLIENTS producers add jobs, and one worker runs CLIENTS at a time.
// Prints the last line of native/clients.c, with the time from adding a job to its completion.
//
//     node bullmq_flow.js PORT CLIENTS MILLISECONDS

const { randomUUID } = require('node:crypto');
const { EventEmitter, once } = require('node:events');
const { Queue, Worker } = require('bullmq');

const [port, clients, lengthMs] = process.argv.slice(2).map(Number);
const BACKLOG = 10 * clients;
const WARM_UP_JOBS = BACKLOG;
const connection = { host: '127.0.0.1', port };
const queue = new Queue(randomUUID(), { connection, defaultJobOptions: { removeOnComplete: true } });
const worker = new Worker(queue.name, async () => 'done', { connection, concurrency: clients });
const progress = new EventEmitter().setMaxListeners(clients);
const waitsMs = [];
let unfinished = 0;
let startMs = 0;

function fail(error) {
  console.error(error);
  process.exit(1);
}

function report(elapsedMs) {
  const measured = waitsMs.slice(WARM_UP_JOBS).sort((left, right) => left - right);
  const percentiles = [0.5, 0.99].map((share) => measured[Math.floor(measured.length * share)]);
  console.log((measured.length * 1000) / elapsedMs, ...percentiles, waitsMs.length);
  process.exit(0);
}

async function produce() {
  for (;;) {
    while (unfinished >= BACKLOG) await once(progress, 'room');
    unfinished += 1;
    await queue.add('job', { addedMs: performance.now() });
  }
}

worker.on('error', fail).on('completed', (job) => {
  const nowMs = performance.now();
  waitsMs.push(nowMs - job.data.addedMs);
  if (waitsMs.length === WARM_UP_JOBS) startMs = nowMs;
  else if (startMs && nowMs - startMs >= lengthMs) report(nowMs - startMs);
  unfinished -= 1;
  if (unfinished === BACKLOG - clients) progress.emit('room');
});
Promise.all(Array.from({ length: clients }, produce)).catch(fail);
