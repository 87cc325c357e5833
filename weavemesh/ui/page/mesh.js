// The answer of the server (weavemesh/ui/view.py) as objects that know each other.
//
// Each end belongs to three groups, one for each level: `pod` (itself), `app` and `namespace`.

import { order } from "./words.js";

const COLOURS = 8; // in map.css

const colours = new Map(); // by the key of the group, while the page is open

// A group keeps its colour. A new one gets the colour that the fewest others have.
function paint(groups) {
  const uses = Array(COLOURS).fill(0);
  for (const { key } of groups) if (colours.has(key)) uses[colours.get(key)]++;
  for (const group of groups) {
    if (!colours.has(group.key)) {
      colours.set(group.key, uses.indexOf(Math.min(...uses)));
      uses[colours.get(group.key)]++;
    }
    group.colour = `colour-${colours.get(group.key)}`;
  }
}

export function meshOf(view) {
  const hosts = view.hosts.map((host) => ({ ...host, pods: [], paths: [] }));
  for (const [first, second, relay] of view.indirect) {
    hosts[first].paths.push({ to: hosts[second], relay });
    hosts[second].paths.push({ to: hosts[first], relay });
  }
  const hostById = new Map(hosts.map((host) => [host.id, host]));
  const ends = view.ends.map(([kind, address, name, namespace, application, host]) => {
    return { kind, address, name, namespace, application, host: hostById.get(host) };
  });
  const connections = view.connections.map(([client, server, port, state, count, rate, policies, ago]) => {
    ends[client].isClient = true;
    return { client: ends[client], server: ends[server], port, state, count, rate, policies, ago };
  });
  const groups = new Map();
  for (const end of ends) {
    end.groups = {};
    for (const [level, described] of Object.entries(groupsOf(end))) {
      if (!groups.has(described.key)) groups.set(described.key, { level, ...described, ends: [] });
      end.groups[level] = groups.get(described.key);
      if (end.groups[level].ends.at(-1) !== end) end.groups[level].ends.push(end);
    }
    if (end.kind === "pod") end.host.pods.push(end);
  }
  for (const kind of ["application", "namespace"]) {
    const coloured = [...groups.values()]
      .filter((group) => group.kind === kind)
      .sort((one, other) => order(one.key, other.key));
    paint(coloured);
  }
  const pods = ends.filter((end) => end.kind === "pod");
  for (const pod of pods) pod.groups.pod.colour = pod.groups.app.colour;
  hosts.sort((one, other) => order(one.place, other.place) || order(one.name, other.name));
  return { ...view, hosts, hostById, pods, connections, groups };
}

function groupsOf({ kind, address, name, namespace, application, isClient }) {
  const role = kind === "outside" && isClient ? " client" : "";
  const pod = { key: kind === "pod" ? address : `${address} ${name}${role}`, kind, name, namespace };
  if (kind === "pod") {
    return {
      pod,
      app: { key: `${namespace}/${application}`, kind: "application", name: application, namespace },
      namespace: { key: `${namespace}/`, kind: "namespace", name: namespace || "containers" },
    };
  }
  // A key with a space is none of a pod, and one without a slash is none of an application.
  const others = (title, what) => ({ key: title, kind: "others", name: title, what, level: "app" });
  const all =
    {
      host: others("hosts", "of the mesh"),
      unknown: others("unknown", "gone, or very new"),
    }[kind] ?? (isClient ? others("clients", "outside the mesh") : others("outside", "servers by address"));
  const domain = { key: `domain ${name}`, kind: "others", name, what: "outside the mesh" };
  return { pod, app: kind === "domain" ? domain : all, namespace: all };
}

export const isDenied = (state) => state.endsWith("denied");

// Denied first, then unanswered, then the busiest.
export function byUrgency(one, other) {
  const rank = ({ state }) => ["denied", "would be denied", "unanswered", "allowed"].indexOf(state);
  return rank(one) - rank(other) || (other.rate ?? 0) - (one.rate ?? 0) || other.count - one.count;
}

export function sum(connections) {
  const total = { count: 0, rate: null, ago: Infinity };
  for (const { count, rate, ago } of connections) {
    total.count += count;
    total.ago = Math.min(total.ago, ago);
    if (rate !== null) total.rate += rate;
  }
  return total;
}

// The connections between each two groups, apart for each state.
export function linksOf(connections, groupOf) {
  const keyOf = ({ client, server, state }) => `${groupOf(client).key}\n${groupOf(server).key}\n${state}`;
  const links = [...Map.groupBy(connections, keyOf)].map(([key, all]) => {
    const [{ client, server, state }] = all;
    const ports = [...Map.groupBy(all, (connection) => connection.port)].map(([port, some]) => ({
      port,
      ...sum(some),
    }));
    const policies = [...new Set(all.flatMap((connection) => connection.policies))].sort(order);
    ports.sort((one, other) => order(one.port, other.port));
    return { key, from: groupOf(client), to: groupOf(server), state, ports, policies, connections: all, ...sum(all) };
  });
  return links.sort(byUrgency);
}
