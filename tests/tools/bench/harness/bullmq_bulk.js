// Prints the seconds that BullMQ takes to add jobs in bulk, over TLS.
//
//     node bullmq_bulk.js URL COUNT

const { readFileSync } = require('node:fs');
const { Queue } = require('bullmq');

const url = new URL(process.argv[2]);
const connection = {
  host: url.hostname,
  port: Number(url.port),
  username: url.username,
  password: decodeURIComponent(url.password),
  tls: { ca: readFileSync(url.searchParams.get('ssl_ca_certs')) },
};
const jobs = Array.from({ length: Number(process.argv[3]) }, (_, data) => ({ name: 'job', data }));

async function main() {
  const queue = new Queue('bulk', { connection });
  await queue.addBulk(jobs.slice(0, 1));
  const started = performance.now();
  await queue.addBulk(jobs);
  console.log((performance.now() - started) / 1000);
  await queue.close();
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
