// Connects to a cluster with ioredis, and runs the lines of its standard input:
// `write N` writes keys of many slots, `check` reads them again.
"use strict";
const Redis = require("ioredis");

const ports = process.argv.slice(2).map(Number);
const cluster = new Redis.Cluster(
  ports.map((port) => ({ host: "127.0.0.1", port })),
  { slotsRefreshInterval: 1000, slotsRefreshTimeout: 10000 },
);
cluster.on("error", () => {});
const KEYS = 200;
let value = "0";

async function write(next) {
  value = next;
  await Promise.all(Array.from({ length: KEYS }, (_, n) => cluster.set(`key:${n}`, `${value}:${n}`)));
  return `wrote ${KEYS} to ${cluster.nodes("master").length} nodes`;
}

async function check() {
  const found = await Promise.all(Array.from({ length: KEYS }, (_, n) => cluster.get(`key:${n}`)));
  const right = found.filter((one, n) => one === `${value}:${n}`).length;
  return `right ${right} of ${KEYS}, ${cluster.nodes("master").length} nodes`;
}

async function main() {
  const lines = require("readline").createInterface({ input: process.stdin });
  for await (const line of lines) {
    const [word, argument] = line.split(" ");
    try {
      console.log(word === "write" ? await write(argument) : await check());
    } catch (failure) {
      console.log(`failed: ${failure.message}`);
    }
  }
  cluster.disconnect();
}

main().catch((failure) => {
  console.log(`failed: ${failure.message}`);
  process.exit(1);
});
