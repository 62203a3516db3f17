// Runs BullMQ jobs, CLIENTS at a time; the protocol is that of python_jobs.py.
//
//     node bullmq_jobs.js CLIENTS URL COUNT

const { randomUUID } = require('node:crypto');
const { EventEmitter, once } = require('node:events');
const { Queue, Worker } = require('bullmq');

const JOB_TIMEOUT_MS = 60000;
const clients = Number(process.argv[2]);
const count = Number(process.argv[4]);
const connection = { url: process.argv[3], maxRetriesPerRequest: null };
const name = randomUUID();
const queue = new Queue(name, { connection });
const add = async (job) => job.data.left + job.data.right;
const worker = new Worker(name, add, { connection, concurrency: clients });
const results = new EventEmitter().setMaxListeners(clients);
worker.on('completed', (job, result) => results.emit(job.name, result));
worker.on('error', (error) => results.emit('error', error));

async function runJob(client) {
  const completed = once(results, `add${client}`, { signal: AbortSignal.timeout(JOB_TIMEOUT_MS) });
  await queue.add(`add${client}`, { left: 1, right: 2 });
  const [result] = await completed;
  if (result !== 3) throw new Error(`the job returned ${result}`);
}

async function runClient(client) {
  const latencies = [];
  while (latencies.length < count / clients) {
    const started = performance.now();
    await runJob(client);
    latencies.push((performance.now() - started) / 1000);
  }
  return latencies;
}

async function main() {
  await runJob(0);
  console.log('ready');
  await once(process.stdin, 'data');
  const running = Array.from({ length: clients }, (_, client) => runClient(client));
  const latencies = (await Promise.all(running)).flat();
  process.stdout.write(`${JSON.stringify(latencies)}\n`, () => process.exit(0));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
