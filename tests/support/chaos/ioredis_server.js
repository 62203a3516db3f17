// Lets a Python test send requests with ioredis, which neither retries nor reconnects here.
//
//     node ioredis_server.js URL DATABASE TIMEOUT_S SOCKET
//
// Each line on the Unix socket is [client name, method, requests] in JSON, and gets one line with
// `result` or `error`. Callers that give the same name share one connection.

const { readFileSync } = require('node:fs');
const { createServer } = require('node:net');
const { createInterface } = require('node:readline');
const Redis = require('ioredis');

const [address, database, timeout, path] = process.argv.slice(2);
const url = new URL(address);
const clients = new Map();

function clientOf(name) {
  if (!clients.has(name)) {
    const client = new Redis({
      host: url.hostname,
      port: Number(url.port),
      username: url.username,
      password: decodeURIComponent(url.password),
      tls: { ca: readFileSync(url.searchParams.get('ssl_ca_certs')) },
      db: Number(database),
      connectionName: name,
      connectTimeout: timeout * 1000,
      commandTimeout: timeout * 1000,
      retryStrategy: null,
      maxRetriesPerRequest: 0,
      autoResendUnfulfilledCommands: false,
    });
    client.on('error', () => {}); // Its requests fail too.
    clients.set(name, client);
  }
  return clients.get(name);
}

async function send(client, method, requests) {
  if (method === 'call') return client.call(...requests[0]);
  const commands = requests.map(([name, ...words]) => [name.toLowerCase(), ...words]);
  const replies = await client[method](commands).exec();
  const failed = replies?.find(([error]) => error);
  if (failed) throw failed[0];
  return replies && replies.map(([, result]) => result);
}

createServer((socket) => {
  createInterface({ input: socket }).on('line', async (line) => {
    const [name, method, requests] = JSON.parse(line);
    const client = clientOf(name);
    let answer;
    try {
      answer = { result: await send(client, method, requests) };
    } catch (error) {
      answer = { error: String(error) };
      client.disconnect();
      if (clients.get(name) === client) clients.delete(name);
    }
    socket.write(`${JSON.stringify(answer)}\n`);
  });
}).listen(path, () => console.log('listening'));
