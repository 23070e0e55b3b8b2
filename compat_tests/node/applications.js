// Runs a small job of each application and prints the results: node applications.js URL
const { once } = require("events");
const Redis = require("ioredis");
const { hostname: host, port } = new URL(process.argv[2]);

// All jobs pause here until the test, which may kill a node meanwhile, sends a line.
const resumed = once(process.stdin, "data");
let paused = 0;
function failover() {
  if (++paused === Object.keys(applications).length) console.log("waiting");
  return resumed;
}

const applications = {
  async bull() {
    const Queue = require("bull");
    const queue = new Queue("jobs", { prefix: "{app}bull", redis: { host, port } });
    const job = await queue.add({ a: 2, b: 3 });
    await failover();
    queue.process(async ({ data }) => data.a + data.b);
    const result = await job.finished();
    await queue.add({}, { delay: 3600000 });
    const { completed, delayed } = await queue.getJobCounts();
    await queue.close();
    return [result, completed, delayed];
  },

  async bullmq() {
    const { Queue, QueueEvents, Worker } = require("bullmq");
    const options = { prefix: "{app}bullmq", connection: { host, port } };
    const queue = new Queue("jobs", options);
    // The result arrives through a stream of events.
    const events = new QueueEvents("jobs", { ...options, lastEventId: "0" });
    const completed = once(events, "completed");
    await queue.add("sum", { a: 2, b: 3 });
    await failover();
    const worker = new Worker("jobs", async ({ data }) => data.a + data.b, options);
    const [{ returnvalue }] = await completed;
    await queue.add("later", {}, { delay: 3600000 });
    const counts = await queue.getJobCounts();
    await Promise.all([worker, events, queue].map((one) => one.close()));
    return [returnvalue, counts.completed, counts.delayed];
  },

  async "bee-queue"() {
    const Queue = require("bee-queue");
    const queue = new Queue("jobs", { prefix: "{app}bee", redis: { host, port } });
    await queue.ready();
    await failover();
    queue.process(async ({ data }) => data.a + data.b);
    const result = await new Promise((resolve, reject) => {
      const job = queue.createJob({ a: 2, b: 3 });
      job.on("succeeded", resolve).on("failed", reject);
      job.save().catch(reject);
    });
    const { succeeded, failed } = await queue.checkHealth();
    await queue.close();
    return [result, succeeded, failed];
  },

  async "rate-limiter-flexible"(client) {
    const { RateLimiterRedis } = require("rate-limiter-flexible");
    const limiter = new RateLimiterRedis({ storeClient: client, points: 2, duration: 100 });
    const remaining = ({ remainingPoints }) => remainingPoints;
    const refused = (reason) => (reason instanceof Error ? String(reason) : "refused");
    const found = [remaining(await limiter.consume("{app}"))];
    await failover();
    for (let i = 0; i < 2; i++) found.push(await limiter.consume("{app}").then(remaining, refused));
    return found;
  },

  async "rate-limit-redis"(client) {
    const { RedisStore } = require("rate-limit-redis");
    const store = new RedisStore({ sendCommand: (...words) => client.call(...words) });
    await store.init({ windowMs: 100000 });
    const found = [await store.increment("{app}")];
    await failover();
    found.push(await store.increment("{app}"));
    await store.decrement("{app}");
    found.push(await store.get("{app}"));
    return found.map(({ totalHits }) => totalHits);
  },

  async redlock(client) {
    const Redlock = require("redlock");
    const locks = new Redlock([client], { retryCount: 0 });
    const attempt = () => locks.lock("{app}js", 100000).then(() => "locked", ({ name }) => name);
    const held = await locks.lock("{app}js", 100000);
    await failover();
    const refused = await attempt();
    await (await held.extend(100000)).unlock();
    return [refused, await attempt()];
  },

  async "connect-redis"() {
    // This package is only for `import`, which ignores NODE_PATH.
    const { RedisStore } = await import(`${process.env.NODE_PATH}/connect-redis/dist/connect-redis.js`);
    const { createClient } = require("redis");
    const client = await createClient({ url: `redis://${host}:${port}` }).connect();
    const store = new RedisStore({ client, ttl: 100 });
    await store.set("1", { cookie: {}, user: "me" });
    await failover();
    await store.touch("1", { cookie: {} });
    const found = [(await store.get("1")).user, await client.ttl("sess:1") > 90, await store.length()];
    await store.destroy("1");
    found.push((await store.get("1")) ?? "gone");
    await client.close();
    return found;
  },

  async "socket.io"(client) {
    const { createAdapter } = require("@socket.io/redis-adapter");
    const { Server } = require("socket.io");
    const connections = [1, 2, 3, 4].map(() => client.duplicate());
    const [first, second] = [0, 2].map((at) => {
      const server = new Server();
      server.adapter(createAdapter(connections[at], connections[at + 1]));
      return server;
    });
    // PING is answered after the subscriptions that were sent before it.
    for (const connection of connections) await connection.ping();
    await failover();
    const received = new Promise((resolve) => second.on("hello", resolve));
    first.serverSideEmit("hello", "world");
    const found = [await received, await first.of("/").adapter.serverCount()];
    for (const connection of connections) await connection.quit();
    return found;
  },
};

async function main() {
  const client = new Redis({ host, port });
  const run = async ([name, job]) => [name, (await job(client)).join(" ")];
  const results = await Promise.all(Object.entries(applications).map(run));
  console.log(JSON.stringify(Object.fromEntries(results)));
  process.exit(0);
}

main();
