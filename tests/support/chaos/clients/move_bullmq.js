// BullMQ with its default settings, for tests/chaos/live_move.py.
//
//     node move_bullmq.js           adds jobs, and writes the ledger as move_recording.py does
//     node move_bullmq.js worker    works

const { Queue, Worker } = require('bullmq');
const { complain, record, repeat, url } = require('./recording');

const { hostname, port, username, password } = new URL(url);
const connection = { host: hostname, port: Number(port), ...(username && { username, password }) };
// This is the clock of Python's `time.monotonic`.
const now = () => Number(process.hrtime.bigint()) / 1e9;

if (process.argv[2] === 'worker') {
  const work = async (job) => record('runs-bullmq', `${job.data.job} ${now()}`);
  const worker = new Worker('jobs', work, { connection });
  worker.on('error', (error) => complain('bullmq-worker', error));
  worker.on('failed', (_, error) => complain('bullmq-worker', `a job failed: ${error}`));
  worker.on('stalled', () => complain('bullmq-worker', 'a job stalled'));
} else {
  const queue = new Queue('jobs', { connection });
  queue.on('error', (error) => complain('bullmq', error));
  repeat('bullmq', async (number) => {
    const entry = { operation: 'add', subject: `job-${number}`, start_s: now() };
    try {
      entry.reply = (await queue.add('work', { job: entry.subject })).id;
    } catch (error) {
      entry.error = error.name;
      throw error;
    } finally {
      record('ledger-bullmq', JSON.stringify({ ...entry, end_s: now() }));
    }
  });
}
