// Converts the server's response (weavemesh/operations/ui/view.py) into objects that reference each other.
//
// Each endpoint belongs to three groups, one per level: `pod` (the endpoint itself), `app` and `namespace`. A route is
// also a group, and is the only kind of group that can be empty.

import { firstNames, order, POD_KINDS } from "./words.js";

// The number of colour classes that map.css defines.
const COLOURS = 8;

// Maps each group key to its colour, for as long as the page is open.
const colours = new Map();

// Assign a colour to each group. Known groups keep their colour, and a new group gets the least used colour.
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
  const hosts = view.hosts.map((host) => ({
    ...host,
    isLost: host.state === "silent" || host.is_remembered,
    noun: view.is_kubernetes ? "pod" : "container",
    pods: [],
    paths: [],
    routes: [],
  }));
  for (const [first, second, relay] of view.indirect) {
    hosts[first].paths.push({ to: hosts[second], relay });
    hosts[second].paths.push({ to: hosts[first], relay });
  }
  for (const [first, second] of view.over_tcp) {
    for (const [from, to] of [[first, second], [second, first]]) {
      const path = hosts[from].paths.find((known) => known.to === hosts[to]);
      if (path) path.isTcp = true;
      else hosts[from].paths.push({ to: hosts[to], isTcp: true });
    }
  }
  const hostById = new Map(hosts.map((host) => [host.id, host]));
  const expired = new Set(view.expired);
  const ends = view.ends.map(([kind, address, name, namespace, application, host, route]) => {
    const isExpired = kind === "device" && expired.has(address);
    return { kind, address, name, namespace, application, host: hostById.get(host), route, isExpired };
  });
  const connections = view.connections.map(([client, server, port, state, count, rate, policies, ago]) => {
    ends[client].isClient = true;
    return { client: ends[client], server: ends[server], port, state, count, rate, policies, ago };
  });
  // Hosts usually share one box, in which a line between two of them, or a denial by one of them, would be lost.
  for (const { client, server, state } of connections)
    if (server.kind === "host" && (isDenied(state) || ["host", "device"].includes(client.kind)))
      for (const { kind, host } of [client, server]) if (kind === "host" && host) host.hasOwnBox = true;
  const routes = view.routes.map((route) => routeOf(route, hostById)).sort((one, other) => order(one.name, other.name));
  for (const route of routes) for (const { host } of route.gateways) host?.routes.push(route);
  const groups = new Map(routes.map((route) => [route.key, route]));
  for (const end of ends) {
    end.groups = {};
    for (const [level, described] of Object.entries(groupsOf(end))) {
      if (!groups.has(described.key)) groups.set(described.key, { level, ...described, ends: [] });
      end.groups[level] = groups.get(described.key);
      if (end.groups[level].ends.at(-1) !== end) end.groups[level].ends.push(end);
    }
    if (POD_KINDS.includes(end.kind) && !end.isExpired) end.host.pods.push(end);
  }
  // The listed pods come first, and take precedence over former users of their addresses.
  const endByAddress = new Map(ends.toReversed().map((end) => [end.address, end]));
  for (const kinds of [["application", "device"], ["namespace"]]) {
    const coloured = [...groups.values()]
      .filter((group) => kinds.includes(group.kind))
      .sort((one, other) => order(one.key, other.key));
    paint(coloured);
  }
  // If several applications have the same name, prefix each with its namespace or project.
  const applications = [...groups.values()].filter((group) => group.kind === "application");
  const uses = new Map();
  for (const { name } of applications) uses.set(name, (uses.get(name) ?? 0) + 1);
  for (const group of applications)
    if (uses.get(group.name) > 1 && group.namespace) group.title = `${group.namespace}/${group.name}`;
  const pods = ends.filter((end) => POD_KINDS.includes(end.kind));
  for (const pod of pods) pod.groups.pod.colour = pod.groups.app.colour;
  hosts.sort((one, other) => order(one.place, other.place) || order(one.name, other.name));
  return { ...view, hosts, hostById, endByAddress, pods, routes, connections, groups };
}

function routeOf({ network, gateways, uses }, hostById) {
  const hosts = (ids) => ids.map((id) => hostById.get(id)).sort((one, other) => order(one.name, other.name));
  return {
    key: `route ${network}`,
    kind: "route",
    level: "app",
    name: network,
    ends: [],
    gateways: gateways.map(({ name, host }) => ({ name, host: hostById.get(host) })),
    uses: uses.map((use) => ({ ...use, hosts: hosts(use.hosts) })),
  };
}

// Summarize a route's state on the given hosts, including the gateways in use and a short description. Gateways that
// reach the network directly are listed only if no host has chosen a gateway.
export function routeState(route, hosts) {
  const wanted = new Set(hosts);
  const uses = route.uses
    .map((use) => ({ ...use, hosts: use.hosts.filter((host) => wanted.has(host)) }))
    .filter((use) => use.hosts.length > 0)
    .sort((one, other) => order(one.hosts[0].name, other.hosts[0].name));
  const hostsIn = (state) => uses.filter((use) => use.state === state).flatMap((use) => use.hosts);
  const chosen = uses.flatMap((use) => use.gateway ?? []);
  const used = [...new Set(chosen.length ? chosen : hostsIn("serving").map((host) => host.name))].sort(order);
  const lost = hostsIn("no-gateway").map((host) => host.name);
  const working = used.length ? `via ${firstNames(used)}` : uses.length ? "skipped" : "not routed here";
  const broken = used.length ? `no gateway on ${firstNames(lost)}` : "no gateway";
  return { uses, used, isBroken: lost.length > 0, text: lost.length ? broken : working };
}

function groupsOf({ kind, address, name, namespace, application, host, route, isClient }) {
  if (kind === "device") {
    const device = { key: `device ${namespace}/${name}`, kind, name, namespace, level: "app" };
    return { pod: device, app: device, namespace: { key: "all devices", kind: "namespace", name: "devices" } };
  }
  if (kind === "pod" || kind === "container") {
    return {
      // The address alone would make an old URL show its next owner.
      pod: { key: `${namespace}/${name} at ${address}`, kind, name, namespace },
      app: { key: `${namespace}/${application}`, kind: "application", name: application, namespace },
      namespace: { key: `${namespace}/`, kind: "namespace", name: namespace || "containers" },
    };
  }
  const role = kind === "outside" && isClient ? " client" : "";
  // Pods reach their host at its mesh address and at a link-local address per family, so group these by host.
  const pod =
    kind === "host" && host
      ? { key: `host ${host.id}`, kind, name: host.name }
      : { key: `${address} ${name}${role}${route && ` in ${route}`}`, kind, name };
  if (route) return { pod, app: { key: `route ${route}` }, namespace: { key: `route ${route}` } };
  // These keys cannot collide with those of pods and applications, which always contain a slash.
  const others = (title, what) => ({ key: title, kind: "others", name: title, what, level: "app" });
  const all =
    {
      host: others("hosts", "of the mesh"),
      unknown: others("unknown", "gone, or very new"),
    }[kind] ?? (isClient ? others("clients", "outside the mesh") : others("outside", "servers by address"));
  if (kind === "host" && host?.hasOwnBox) return { pod: { ...pod, level: "app" }, app: pod, namespace: pod };
  const domain = { key: `domain ${name}`, kind: "others", name, what: "outside the mesh" };
  return { pod, app: kind === "domain" ? domain : all, namespace: all };
}

export const isDenied = (state) => state.endsWith("denied");

// Seconds without a denied packet after which a denial is past. A client that retries every minute stays current.
const PAST_S = 120;

export const isPast = ({ state, ago }) => isDenied(state) && ago >= PAST_S;

// Return the state under which a connection or link is listed, which sets past denials apart from current ones.
export const listedState = (link) => (isPast(link) ? `${link.state} earlier` : link.state);

// Compare connections or links for sorting: denied first, then unanswered, then denied earlier, then the busiest.
export function byUrgency(one, other) {
  const states = ["denied", "would be denied", "unanswered", "denied earlier", "would be denied earlier", "allowed"];
  const rank = (link) => states.indexOf(listedState(link));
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

// Aggregate the connections into links, with one link per client group, server group and state.
export function linksOf(connections, groupOf) {
  const keyOf = ({ client, server, state }) => `${groupOf(client).key}\n${groupOf(server).key}\n${state}`;
  const links = [...Map.groupBy(connections, keyOf)].map(([key, all]) => {
    const [{ client, server, state }] = all;
    // A red line names only the ports and policies of its current denials.
    const shown = all.every(isPast) ? all : all.filter((connection) => !isPast(connection));
    const ports = [...Map.groupBy(shown, (connection) => connection.port)].map(([port, some]) => ({
      port,
      ...sum(some),
    }));
    const policies = [...new Set(shown.flatMap((connection) => connection.policies))].sort(order);
    ports.sort((one, other) => order(one.port, other.port));
    return { key, from: groupOf(client), to: groupOf(server), state, ports, policies, connections: all, ...sum(all) };
  });
  return links.sort(byUrgency);
}
