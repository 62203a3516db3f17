// ioredis and Socket.IO for tests/chaos/resumed_subscribers.py.
//
//     node pubsub.js subscribe|publish
//
// Each role has a Socket.IO server. A broadcast of one reaches the other's client through Redis.

const { once } = require('node:events');
const { createServer } = require('node:http');
const { createAdapter } = require('@socket.io/redis-adapter');
const Redis = require('ioredis');
const { Server } = require('socket.io');
const { io } = require('socket.io-client');
const { complain, record, repeat, url, watched } = require('./recording');

const connect = (name, options = {}) => watched(name, new Redis(url, options));

async function serve(name) {
  const [publisher, subscriber] = [connect(name), connect(name)];
  const http = createServer().listen(0, '127.0.0.1');
  const server = new Server(http, { adapter: createAdapter(publisher, subscriber) });
  await Promise.all([once(http, 'listening'), subscriber.ping()]);
  return { server, port: http.address().port };
}

async function subscribe() {
  for (const protocol of [2, 3]) {
    const name = `ioredis-resp${protocol}`;
    const client = connect(name, { protocol });
    for (const event of ['message', 'pmessage', 'smessage']) {
      client.on(event, (...words) => record(name, words.at(-1)));
    }
    await client.subscribe('news', '__keyevent@0__:expired');
    await client.psubscribe('room.*', '__keyevent@*__:sadd');
    await client.ssubscribe('shard');
    record('subscribed', name);
  }
  const { port } = await serve('socket.io');
  io(`http://127.0.0.1:${port}`)
    .on('chat', (text) => record('socket.io', text))
    .on('connect', () => record('subscribed', 'socket.io'))
    .on('disconnect', (reason) => complain('socket.io', reason));
}

async function publish() {
  const client = connect('ioredis');
  repeat('ioredis', (number) => client.publish('news', `ioredis:${number}`));
  // A broadcast awaits no reply, so these pile up during a fault. All of them must arrive.
  const { server } = await serve('broadcast');
  repeat('broadcast', (number) => server.emit('chat', `broadcast:${number}`));
}

({ subscribe, publish })[process.argv[2]]();
