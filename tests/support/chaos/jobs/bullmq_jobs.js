// BullMQ for tests/chaos/job_queues.py. Each job appends its number to the file `runs`.
//
//     node bullmq_jobs.js FIRST END    adds jobs
//     node bullmq_jobs.js              works

const { appendFileSync, readFileSync } = require('node:fs');
const { setTimeout: sleep } = require('node:timers/promises');
const { Queue, Worker } = require('bullmq');

const url = new URL(process.env.REDIS_URL);
const ca = url.searchParams.get('ssl_ca_certs');
const connection = {
  host: url.hostname,
  port: Number(url.port),
  username: url.username,
  password: decodeURIComponent(url.password),
  tls: ca ? { ca: readFileSync(ca) } : undefined,
  connectTimeout: 60_000,
  commandTimeout: 60_000,
};
const [first, end] = process.argv.slice(2).map(Number);

if (end) {
  const queue = new Queue('jobs', { connection });
  const job = (_, index) => ({ name: 'record', data: { number: first + index } });
  queue.addBulk(Array.from({ length: end - first }, job)).then(() => queue.close());
} else {
  const record = async (job) => {
    appendFileSync('runs', `${job.data.number}\n`);
    if (process.env.JOB_MS) await sleep(Number(process.env.JOB_MS));
  };
  const worker = new Worker('jobs', record, { connection, concurrency: 10, lockDuration: 60_000 });
  worker.on('error', (error) => console.error(`worker error: ${error}`));
}
