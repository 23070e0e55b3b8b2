// Reads through the cache of node-redis while another client writes: node client_side_cache.js URL
const { createClient } = require("redis");
const url = process.argv[2];

async function main() {
  const writer = await createClient({ url }).connect();
  const reader = await createClient({ url, RESP: 3, clientSideCache: {} }).connect();
  await writer.set("price", "1");
  const found = [await reader.get("price"), await reader.get("price")];
  found.push(`hits=${reader.clientSideCache.stats().hitCount}`);
  for (const write of [() => writer.set("price", "2"), () => writer.flushAll()]) {
    await write();
    await reader.ping(); // the invalidation arrives before the reply
    found.push(String(await reader.get("price")));
  }
  console.log(found.join(" "));
  process.exit(0);
}

main();
