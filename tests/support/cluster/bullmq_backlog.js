// Queues a backlog of BullMQ jobs. Once standard input has ended, works it off while as many again
// arrive.
//
//     node bullmq_backlog.js HOST:PORT COUNT

const { Queue, Worker } = require('bullmq');

const [host, port] = process.argv[2].split(':');
const count = Number(process.argv[3]);
const connection = { host, port: Number(port), maxRetriesPerRequest: null };
const queue = new Queue('jobs', { connection });

async function add(jobs) {
  for (let added = 0; added < jobs; added += 10) {
    const some = Array.from({ length: Math.min(10, jobs - added) }, (_, left) => ({ left }));
    await Promise.all(some.map((data) => queue.add('double', data)));
  }
}

async function main() {
  const backlog = Math.floor(count / 2);
  await add(backlog);
  await new Promise((done) => process.stdin.on('end', done).resume());
  let completed = 0;
  const worker = new Worker('jobs', async (job) => 2 * job.data.left, { connection, concurrency: 10 });
  worker.on('completed', () => {
    completed += 1;
    if (completed === count) process.exit(0);
  });
  await add(count - backlog);
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
