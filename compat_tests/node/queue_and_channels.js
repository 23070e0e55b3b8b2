// A queue and channels with ioredis: node queue_and_channels.js HOST PORT
const Redis = require("ioredis");
const [host, port] = process.argv.slice(2);

async function main() {
  const client = new Redis({ host, port });
  const worker = client.duplicate();
  const listener = client.duplicate();
  const waiting = worker.brpop("js:queue", 50);
  await client.lpush("js:queue", "job");
  console.log((await waiting).join(" "));
  console.log(await worker.brpop("js:queue", 0.05));

  await listener.subscribe("js:news");
  await listener.psubscribe("js:*");
  const received = new Promise((resolve) => {
    const texts = [];
    const add = (...words) => texts.push(words.join(" ")) === 2 && resolve(texts);
    listener.on("message", add);
    listener.on("pmessage", add);
  });
  await client.multi().set("js:key", 1).publish("js:news", "changed").exec();
  console.log((await received).join(", "));
  for (const one of [client, worker, listener]) await one.quit();
}

main();
