// Shows /status. Texts may come from clients, so they only ever become text nodes or attributes.

const REFRESH_MS = 2000;
const TIMEOUT_MS = 5000;
const ROWS_MAX = 8;
const MOVES_MAX = 5;
const NONE = "–";

// The states of a partition by their CSS class. The marks make them distinct without colour.
const PARTITION_STATES = {
  good: { mark: "", text: "with all copies in sync" },
  busy: { mark: "→", text: "moving or queued" },
  warning: { mark: "!", text: "with a copy missing" },
  bad: { mark: "×", text: "unavailable" },
};

let latest = null;
let latestAt = null;
let selectedPartition = null;

// Formatting

const count = (value) => value?.toLocaleString("en", { maximumFractionDigits: value < 10 ? 1 : 0 }) ?? NONE;
const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
const sentence = (text) => text.charAt(0).toUpperCase() + text.slice(1);
const bytes = (value) => scaled(value, { TB: 1e12, GB: 1e9, MB: 1e6, kB: 1e3, B: 1 });
const duration = (seconds) => scaled(seconds, { d: 86400, h: 3600, min: 60, s: 1, ms: 1e-3, µs: 1e-6 });

function scaled(value, units) {
  if (value == null) return NONE;
  const entries = Object.entries(units);
  const [unit, size] = entries.find((entry) => value >= entry[1]) ?? entries.at(-1);
  return `${count(value / size)}\u00a0${unit}`;
}

function clock(unixMs) {
  const date = new Date(unixMs);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? date.toLocaleTimeString() : date.toLocaleString();
}

// Elements

/** Creates an element from "tag.class.class" and its children. Null and false are left out. */
function el(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const element = document.createElement(tag);
  element.classList.add(...classes);
  element.append(...children.flat(Infinity).filter((child) => child != null && child !== false));
  return element;
}

function withAttributes(element, attributes) {
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  return element;
}

/** Replaces content only if it has changed, so that selections stay and screen readers rest. */
function show(id, content) {
  const current = document.getElementById(id);
  const next = current.cloneNode();
  next.append(...el("div", content).childNodes);
  if (!next.isEqualNode(current)) current.replaceChildren(...next.childNodes);
}

const heading = (title, ...note) => el("h2", title, " ", el("small", note));
const svg = (tag, attributes) => withAttributes(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes);

/** `columns` has a function for each title, which returns the cell of an item. */
function table(items, columns) {
  if (!items.length) return el("small", "None.");
  const cells = (item) =>
    Object.entries(columns).map(([title, cell]) => withAttributes(el("td", cell(item)), { "data-title": title }));
  const head = el("thead", el("tr", Object.keys(columns).map((title) => el("th", title))));
  return el("table", head, el("tbody", items.map((item) => el("tr", cells(item)))));
}

function meter(value, most) {
  const bar = el("span.busy");
  bar.style.width = `${most ? Math.min(100, (100 * value) / most) : 0}%`;
  return el("span.meter", bar);
}

/** Draws series, given by their CSS class. A null value is a gap. */
function lines(times, series, top) {
  const picture = svg("svg", { viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": true });
  const x = (index) => 100 - (100 * (times.at(-1) - times[index])) / (times.at(-1) - times[0] || 1);
  for (const [tone, values] of Object.entries(series)) {
    const steps = values.map((value, index) => {
      if (value == null) return "";
      const point = `${x(index)} ${100 - (100 * value) / (top || 1)}`;
      return values[index - 1] == null ? `M${point}h0` : `L${point}`;
    });
    picture.append(svg("path", { class: tone, d: steps.join("") }));
  }
  return picture;
}

function chart(times, series, format) {
  if (times.length < 2) return el("small", "The first figures come ten seconds after the start.");
  const highest = Math.max(...Object.values(series).flat());
  if (!highest) return el("small", "No recent requests.");
  const step = 10 ** Math.floor(Math.log10(highest));
  const top = Math.ceil((1.05 * highest) / step) * step;
  return el(
    "div.chart",
    el("div.scale", el("small", format(top)), el("small", "0")),
    lines(times, series, top),
    el("div.times", el("small", `${duration(times.at(-1) - times[0])} ago`), el("small", "now")),
  );
}

// The state in one line

const isUp = (node) => ["alive", "suspected"].includes(node.status);
// A drained node may be switched off.
const members = (cluster) => cluster.nodes.filter((node) => isUp(node) || node.holds || node.state === "active");
const nameOf = (cluster, id) => cluster.names[id] || id.slice(0, 8);
const namesOf = (cluster, ids) => ids.map((id) => nameOf(cluster, id)).sort().join(", ");
const without = (ids, others) => ids.filter((id) => !others.includes(id));
const moveCount = (cluster) => cluster.moves.running + cluster.moves.queued;

function banner(tone, title, text, troubles = []) {
  document.title = `${title} · Meridian`;
  const list = troubles.length > 0 && el("ul", troubles.map((trouble) => el("li", sentence(trouble))));
  show("state", el(`div.banner.${tone}`, el("h2", title), el("p", text), list));
}

/** Returns tone, title and explanation of the most serious condition. */
function verdict({ cluster, storage }, troubles) {
  if (cluster && !cluster.is_formed) {
    return ["warning", "Waiting for a cluster", "Connect this node to others with the option seeds, or with meridian-ctl join."];
  }
  const nodes = cluster ? members(cluster) : [];
  const down = nodes.filter((node) => !isUp(node)).length;
  const downText = down > 0 && `${down} of ${nodes.length} nodes ${down === 1 ? "is" : "are"} down`;
  if (cluster?.unserved.length) return ["bad", "Keys are unavailable", downText && `${downText}.`];
  if (storage.refusal) return ["bad", "This node refuses writes", ""];
  if (Object.keys(storage.damaged_tables).length) return ["bad", "This node has damaged data", ""];
  if (down) return ["warning", downText, "The other nodes serve all keys."];
  if (troubles.length) return ["warning", "Needs attention", ""];
  if (!cluster) return ["good", "Healthy", "This server reads and writes. It is not part of a cluster."];
  if (moveCount(cluster)) {
    return ["busy", `Moving ${plural(moveCount(cluster), "partition")}`, "All nodes are up, and all keys are served while data moves."];
  }
  return ["good", "Healthy", "All nodes are up, and all keys are served."];
}

function troublesOf({ health, cluster, storage, disk, clients }) {
  const troubles = [
    ...(cluster?.troubles ?? []),
    ...health.reasons,
    ...Object.values(storage.damaged_tables),
    disk.free_bytes < Math.min(0.15 * disk.size_bytes, 1e9) && `only ${bytes(disk.free_bytes)} of this node's disk are free`,
    clients.connected > 0.9 * clients.max && `${clients.connected} of at most ${clients.max} clients are connected`,
    storage.archive_waiting && storage.archive_failures && `${plural(storage.archive_waiting, "log segment")} could not be archived yet`,
  ];
  return [...new Set(troubles.filter(Boolean))];
}

// Sections

function figures({ keyspace, clients, memory, disk }, cluster) {
  const here = cluster ? ", this node" : "";
  const rows = [
    cluster && ["Nodes up", `${members(cluster).filter(isUp).length} of ${members(cluster).length}`],
    [cluster?.unserved.length ? "Keys available" : "Keys", count(cluster ? cluster.keys : keyspace.databases.reduce((sum, { keys }) => sum + keys, 0))],
    cluster?.unserved.length === 0 && ["Data, one copy", bytes(cluster.size_bytes)],
    [`Clients${here}`, count(clients.connected)],
    [`Memory${here}`, bytes(memory.resident_bytes)],
    [`Free disk${here}`, bytes(disk.free_bytes)],
  ];
  return rows.filter(Boolean).map(([title, value]) => el("div", el("dt", title), el("dd", value)));
}

function nodeBadge(node) {
  if (!isUp(node)) return el("span.badge.bad", { dead: "dead", left: "stopped" }[node.status] ?? "not seen");
  if (node.status === "suspected" || node.phi_level === "dead") return el("span.badge.warning", "suspected");
  return node.state === "active" ? el("span.badge.good", "up") : el("span.badge.busy", node.state ?? "joining");
}

function nodes(cluster) {
  const sorted = members(cluster).sort((a, b) => isUp(a) - isUp(b) || a.name.localeCompare(b.name, "en", { numeric: true }));
  const share = (field) => {
    const most = Math.max(...sorted.map((node) => node[field] ?? 0));
    return (node) => (isUp(node) && node[field] != null ? [meter(node[field], most), count(node[field])] : NONE);
  };
  const details = (node) => [node.endpoint, `client port ${node.client_port}`, node.name && `id ${node.node.slice(0, 8)}`, node.rack];
  return [
    heading("Nodes", "Load includes forwarded requests. Phi rises while a node sends no heartbeats; below 1 is normal."),
    table(sorted, {
      Node: (node) => [
        el("b", node.name || node.node.slice(0, 8)),
        node.is_self && " (this node)",
        el("small", details(node).filter(Boolean).join(" · ")),
      ],
      State: nodeBadge,
      "Load, ops/s": share("commands_per_s"),
      "Partitions led": share("leads"),
      "Copies held": share("copies"),
      Phi: (node) => (node.phi > 99 ? "> 99" : count(node.phi)),
    }),
  ];
}

function partitionState(partition, moving) {
  if (!partition.leader) return "bad";
  if (without(partition.voters, partition.in_sync).length) return "warning";
  return moving.has(partition.partition) ? "busy" : "good";
}

function partitions(cluster) {
  const moving = new Set(cluster.moves.items.map((move) => move.partition));
  const square = (state) => el(`span.cell.${state}`, PARTITION_STATES[state].mark);
  const cellsByLeader = new Map();
  const totals = new Map();
  let details = "Select a partition to see its copies.";
  for (const partition of cluster.partition_states) {
    const state = partitionState(partition, moving);
    const cell = withAttributes(square(state), { "data-partition": partition.partition });
    if (cell.dataset.partition === selectedPartition) {
      cell.classList.add("selected");
      details =
        `Partition ${partition.partition}: slots ${partition.slots}. Copies on ${namesOf(cluster, partition.voters)}. ` +
        (partition.leader ? `In sync: ${namesOf(cluster, partition.in_sync)}. ${plural(partition.keys, "key")}.` : "No leader.");
    }
    cellsByLeader.set(partition.leader, [...(cellsByLeader.get(partition.leader) ?? []), cell]);
    totals.set(state, (totals.get(state) ?? 0) + 1);
  }
  const rows = [...cellsByLeader].map(([id, cells]) => [id ? nameOf(cluster, id) : "", cells]);
  rows.sort(([a], [b]) => a.localeCompare(b, "en", { numeric: true }));
  const legend = Object.entries(PARTITION_STATES).filter(([state]) => totals.has(state));
  return [
    heading("Partitions by leader", "Each square is a part of the keys."),
    el("div.leaders", rows.map(([name, cells]) => [el("span", name || "No leader"), el("div.cells", cells)])),
    el("p.legend", legend.map(([state, { text }]) => el("span", square(state), ` ${totals.get(state)} ${text}`))),
    el("small", details),
  ];
}

function moves(cluster) {
  const { running, queued, bytes_left, seconds_left, items } = cluster.moves;
  const estimate = seconds_left ? `, about ${duration(Math.ceil(seconds_left))}` : "";
  // If no copy moves, the leadership does.
  const ends = (ids, others) => namesOf(cluster, without(ids, others)) || nameOf(cluster, ids[0]);
  return [
    heading("Moves", `${running} running, ${queued} queued. ${bytes(bytes_left)} left${estimate}.`),
    table(items.slice(0, MOVES_MAX), {
      Partition: (move) => move.partition,
      From: (move) => ends(move.old, move.new),
      To: (move) => ends(move.new, move.old),
      Keys: (move) => count(move.keys),
      "Left to copy": (move) => bytes(move.bytes_left),
      State: (move) => (move.waits_for.length ? `waits for ${namesOf(cluster, move.waits_for)}` : move.state),
    }),
    items.length > MOVES_MAX && el("small", `And ${items.length - MOVES_MAX} more.`),
  ];
}

function showActivity({ at_s: times, total, commands }) {
  const key = (tone, name, values) => el(`span.key.${tone}`, ` ${name} ${duration(values.at(-1))} `);
  show("throughput", [
    heading("Operations per second", "of this node's clients, now ", el("span.key.busy", count(total.per_s.at(-1)))),
    chart(times, { busy: total.per_s }, count),
  ]);
  show("latency", [
    heading("Latency", "now", key("busy", "p50", total.p50_s), key("warning", "p99", total.p99_s)),
    chart(times, { busy: total.p50_s, warning: total.p99_s }, duration),
  ]);
  const trend = (tone, values) => lines(times, { [tone]: values }, Math.max(...values));
  show("commands", [
    heading("Commands", "The most frequent ones of this node's clients in the last five minutes."),
    table(commands, {
      Command: (command) => el("b", command.name.replace("|", " ").toUpperCase()),
      "Ops/s now": (command) => count(command.per_s.at(-1)),
      "Ops/s over time": (command) => trend("busy", command.per_s),
      p50: (command) => duration(command.overall_p50_s),
      p99: (command) => duration(command.overall_p99_s),
      "p99 over time": (command) => trend("warning", command.p99_s),
    }),
  ]);
}

function slowCommands(entries) {
  return [
    heading("Slow commands", "SLOWLOG GET shows their arguments."),
    table(entries.slice(0, ROWS_MAX), {
      Time: (entry) => el("time", clock(1000 * entry.at_s)),
      Command: (entry) => entry.command.toUpperCase(),
      Took: (entry) => duration(entry.duration_s),
      Client: (entry) => [entry.client, el("small", entry.client_name)],
    }),
  ];
}

function events(cluster) {
  return [
    heading("Events"),
    table(cluster.events.slice(-ROWS_MAX).reverse(), {
      Time: (event) => el("time", clock(event.time_ms)),
      Event: (event) => event.text,
    }),
  ];
}

function render(status) {
  const cluster = status.cluster?.is_formed ? status.cluster : null;
  const troubles = troublesOf(status);
  banner(...verdict(status, troubles), troubles);
  const name = cluster ? `as seen by ${nameOf(cluster, cluster.node)}` : `port ${status.ports.client}`;
  show("identity", `${name} · version ${status.version} · up ${duration(Math.ceil(status.node.uptime_s))}`);
  show("figures", figures(status, cluster));
  show("moves", cluster && moveCount(cluster) > 0 && moves(cluster));
  show("nodes", cluster && nodes(cluster));
  show("partitions", cluster && partitions(cluster));
  showActivity(status.activity);
  show("slow", slowCommands(status.slow_commands));
  show("events", cluster && events(cluster));
}

async function refresh() {
  const main = document.querySelector("main");
  let failure = "This node does not answer";
  try {
    const response = await fetch("status", { signal: AbortSignal.timeout(TIMEOUT_MS) });
    failure = "The status of this node cannot be shown";
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    latest = await response.json();
    render(latest);
    latestAt = Date.now();
    main.classList.remove("outdated");
  } catch (error) {
    main.classList.add("outdated");
    const age = latestAt ? `The figures below are from ${clock(latestAt)}. ` : "";
    banner("bad", failure, `${age}The page keeps trying.`, [error.message]);
  }
  // A hidden tab gets no frames, and so causes no work on the node.
  setTimeout(() => requestAnimationFrame(refresh), REFRESH_MS);
}

document.getElementById("partitions").addEventListener("click", ({ target }) => {
  if (!target.dataset.partition) return;
  selectedPartition = target.dataset.partition;
  show("partitions", partitions(latest.cluster));
});
refresh();
