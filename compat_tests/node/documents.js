// Uses the JSON commands of node-redis in RESP2 and RESP3: node documents.js URL
const assert = require("node:assert/strict");
const { createClient } = require("redis");

async function check(RESP) {
  const client = await createClient({ url: process.argv[2], RESP }).connect();
  const json = client.json;
  const user = { name: "Zoë", visits: 1, tags: ["a"], big: 1.2345678901234567e20 };
  assert.equal(await json.set("user", "$", user), "OK");
  assert.equal(await json.set("user", "$", {}, { condition: "NX" }), null);
  assert.deepEqual(await json.get("user"), user);
  assert.deepEqual(await json.numIncrBy("user", "$.visits", 1.5), [2.5]);
  assert.deepEqual(await json.arrAppend("user", "$.tags", "b", { c: 1 }), [3]);
  assert.deepEqual(await json.arrPop("user", { path: "$.tags" }), [{ c: 1 }]);
  assert.deepEqual(await json.type("user", { path: "$.tags" }), ["array"]);
  await json.merge("user", "$", { big: null });
  assert.deepEqual(await json.objKeys("user"), ["name", "visits", "tags"]);
  assert.deepEqual(await json.mGet(["user", "none"], "$.tags[*]"), [["a", "b"], null]);
  assert.equal(await json.del("user"), 1);
  await client.close();
}

check(2).then(() => check(3)).then(() => console.log("done"));
