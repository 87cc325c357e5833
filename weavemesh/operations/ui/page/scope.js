// Tracks which part of the mesh the user is viewing. The scope is stored in the URL fragment, so that links and the
// Back button work.
//
// The parameters `place`, `host`, `namespace`, `app` and `pod` each narrow the scope. `from`, `to` and `state` select a
// link between two groups, and `connection` selects one of its connections. `routine` shows DNS queries and kubelet
// probes, which are hidden by default.

const LEVELS = ["place", "host", "namespace", "app", "pod"];

export class Scope {
  constructor(mesh, hash) {
    const values = Object.fromEntries(new URLSearchParams(hash.slice(1)));
    const isKnown = {
      place: mesh.hosts.some((host) => host.place === values.place),
      host: mesh.hostById.has(values.host),
      ...Object.fromEntries(["namespace", "app", "pod"].map((level) => [level, mesh.groups.has(values[level])])),
    };
    this.mesh = mesh;
    this.isGone = LEVELS.some((level) => level in values && !isKnown[level]);
    this.levels = Object.fromEntries(LEVELS.filter((level) => isKnown[level]).map((level) => [level, values[level]]));
    this.level = Object.keys(this.levels).at(-1);
    this.values = values;
    this.host = mesh.hostById.get(values.host);
    this.group = ["namespace", "app", "pod"].includes(this.level) ? mesh.groups.get(values[this.level]) : undefined;
    this.pods = mesh.pods.filter((pod) => this.has(pod));
    const touching = mesh.connections.filter(({ client, server }) => this.has(client) || this.has(server));
    // Almost every pod queries a DNS server and is probed by its kubelet, so these connections are hidden by default.
    const isProbe = ({ client, server }) => mesh.is_kubernetes && client.kind === "host" && client.host === server.host;
    const isRoutine = (connection) =>
      connection.state === "allowed" && (connection.port.endsWith("/53") || isProbe(connection));
    this.hasRoutine = touching.some(isRoutine);
    this.connections = values.routine ? touching : touching.filter((connection) => !isRoutine(connection));
    const isIn = (end, key) => Object.values(end.groups).some((group) => group.key === key);
    const between = values.from
      ? touching.filter(({ client, server }) => isIn(client, values.from) && isIn(server, values.to))
      : [];
    // A policy change alters the state of the selected connections, so fall back to all states if none matches.
    const same = between.filter(({ state }) => state === values.state);
    this.selected = same.length ? same : between;
    this.isGone ||= "from" in values && !between.length;
    this.isGone ||= "connection" in values && !between.some((connection) => keyOf(connection) === values.connection);
  }

  has(end, levels = this.levels) {
    const { place, host, namespace, app, pod } = levels;
    return (
      (place === undefined || end.host?.place === place) &&
      (host === undefined || end.host?.id === host) &&
      (namespace === undefined || end.groups.namespace.key === namespace) &&
      (app === undefined || end.groups.app.key === app) &&
      (pod === undefined || end.groups.pod.key === pod)
    );
  }

  // Return the hosts that match the selected place and host.
  hosts() {
    const { place, host } = this.levels;
    return this.mesh.hosts.filter((other) => (place ?? other.place) === other.place && (host ?? other.id) === other.id);
  }

  // Return the breadcrumbs from the whole mesh to the current scope, as [text, URL] pairs.
  path() {
    const titles = { place: (place) => place, host: () => this.host.name };
    const steps = Object.entries(this.levels).map(([level, value], at, all) => [
      titles[level]?.(value) ?? this.mesh.groups.get(value).name,
      this.address(Object.fromEntries(all.slice(0, at + 1))),
    ]);
    const from = this.mesh.hostById.get(this.mesh.seen_from);
    return [[from ? `The mesh from ${from.name}` : "Whole mesh", this.address({})], ...steps];
  }

  // Return the URL that clears the selected link or, if no link is selected, leads to the parent scope.
  up() {
    return this.path().at(this.selected.length ? -1 : -2)?.[1];
  }

  address(values, routine = this.values.routine) {
    return `#${new URLSearchParams({ ...values, ...(routine && { routine }) })}`;
  }

  toPlace(place) {
    return this.address({ place });
  }

  toHost(host) {
    return this.address({ place: host.place, host: host.id });
  }

  // Return the URL of a group. The place and host filters are kept if the group has an endpoint there.
  toGroup(group) {
    if (group.kind === "route") return this.address({ app: group.key });
    const kept = Object.entries(this.levels).filter(([level]) => level === "place" || level === "host");
    const where = group.ends.some((end) => this.has(end, Object.fromEntries(kept))) ? Object.fromEntries(kept) : {};
    const { namespace, app } = group.ends[0].groups;
    const above = {
      ...(group.level !== "namespace" && this.levels.namespace === namespace.key && { namespace: namespace.key }),
      ...(group.level === "pod" && { app: app.key }),
    };
    const level = group.kind === "others" && group === namespace ? "namespace" : group.level;
    return this.address({ ...where, ...above, [level]: group.key });
  }

  toLink({ from, to, state }) {
    return this.address({ ...this.levels, from: from.key, to: to.key, state });
  }

  toConnection(connection) {
    const { from, to, state } = this.values;
    return this.address({ ...this.levels, from, to, state, connection: keyOf(connection) });
  }

  toRoutine() {
    return this.address(this.levels, this.values.routine ? "" : "shown");
  }
}

export const keyOf = ({ client, server, port }) =>
  [client.name, client.address, server.name, server.address, port].join(" ");
