// Runs BullMQ jobs one at a time; the protocol is that of python_jobs.py.
//
//     node bullmq_jobs.js HOST:PORT COUNT

const { randomUUID } = require('node:crypto');
const { once } = require('node:events');
const { Queue, Worker } = require('bullmq');

const JOB_TIMEOUT_MS = 60000;
const [host, port] = process.argv[2].split(':');
const count = Number(process.argv[3]);
const connection = { host, port: Number(port), maxRetriesPerRequest: null };
const name = randomUUID();
const queue = new Queue(name, { connection });
const worker = new Worker(name, async (job) => job.data.left + job.data.right, { connection });

async function runJob() {
  const completed = once(worker, 'completed', { signal: AbortSignal.timeout(JOB_TIMEOUT_MS) });
  await queue.add('add', { left: 1, right: 2 });
  const [, result] = await completed;
  if (result !== 3) throw new Error(`the job returned ${result}`);
}

async function main() {
  await runJob();
  console.log('ready');
  await once(process.stdin, 'data');
  const latencies = [];
  for (let done = 0; done < count; done++) {
    const started = performance.now();
    await runJob();
    latencies.push((performance.now() - started) / 1000);
  }
  process.stdout.write(`${JSON.stringify(latencies)}\n`, () => process.exit(0));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
