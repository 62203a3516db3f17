// BullMQ for tests/chaos/soak.py, as a user bound to database 1. Jobs are added through the first
// gateway in GATEWAYS, and run through all. Each job appends its number to the record `runs`.

const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');
const Redis = require('ioredis');
const { complain, record, repeat, watched } = require('./recording');

const gateways = process.env.GATEWAYS.split(' ');
const connect = (name, gateway) =>
  watched(name, new Redis(`redis://jobs:jobs-password@${gateway}/1`, { maxRetriesPerRequest: null }));

async function run(job) {
  record('runs', job.data.number);
  await sleep(500);
}

for (const gateway of gateways) {
  const options = { connection: connect('worker', gateway), concurrency: 5, lockDuration: 60_000 };
  const worker = new Worker('jobs', run, options);
  worker.on('error', (error) => complain('worker', error));
  worker.on('stalled', (id) => complain('worker', `job ${id} stalled`));
}
const queue = new Queue('jobs', { connection: connect('jobs', gateways[0]) });
repeat('jobs', (number) => queue.add('record', { number }, { removeOnComplete: 100 }));
