// The counters and caches of node-redis and ioredis; see counters.py.

const { readFileSync } = require('node:fs');
const Redis = require('ioredis');
const { BasicClientSideCache, createClient } = require('redis');
const { complain, record, repeat, url, watched } = require('./recording');

const connect = (name, options) => watched(name, createClient({ url, ...options })).connect();
const count = (name, client) => repeat(name, () => client.incr(name));

async function countAndRead(name) {
  const cache = new BasicClientSideCache();
  const client = await connect(name, { clientSideCache: cache });
  repeat(name, async () => {
    const written = Number(readFileSync('records/version'));
    await client.incr(name);
    if (cache.size()) record('hits', name);
    const read = Number(await client.get('version'));
    if (read < written) complain(name, `stale read of version ${read} after ${written}`);
  });
}

async function onlyRead(name) {
  const client = await connect(name, { clientSideCache: {} });
  repeat(name, async () => record(`${name}-saw`, await client.get('version')));
}

count('ioredis', watched('ioredis', new Redis(url)));
connect('node-redis').then((client) => count('node-redis', client));
countAndRead('node-redis-cache');
onlyRead('node-redis-reader');
