// Renders the side panel: the problems and contents of the scope, or the explanation of a selected connection.

import { h, name, sentence } from "./dom.js";
import { detailOf, dotted, portsOf, stateClass, verdictOf } from "./graph.js";
import { byUrgency, isDenied, isPast, linksOf, listedState, routeState } from "./mesh.js";
import { STATES } from "./places.js";
import { keyOf } from "./scope.js";
import { ago, capitalised, count, order, POD_KINDS, podCounts, roundTrip, some, traffic } from "./words.js";

// Maximum number of cards to show initially in each list of problems or failing links.
const CARDS_MAX = 5;
// Maximum number of rows in a list until the user expands it.
const ROWS_MAX = 8;
// Maximum number of rows that expanding a list adds.
const MORE_ROWS_MAX = 500;
// Denials that are this many seconds apart or less count as equally recent, so that the panel does not alternate.
const SIMULTANEOUS_S = 15;

// The title and style for each state of a connection that fails or would be denied.
export const FAILURES = {
  denied: { title: "Denied", tone: "bad" },
  "would be denied": { title: "Would be denied", tone: "bad" },
  unanswered: { title: "Not answered", tone: "warning" },
  "denied earlier": { title: "Denied earlier", tone: "past" },
  "would be denied earlier": { title: "Would have been denied", tone: "past" },
};

// Maps the title of each list that the user has expanded to its number of rows.
export const opened = new Map();

// Return the request path for the details of the selected connection, host or pod, or null if there are none.
export function questionOf(scope) {
  const [connection, { level, host, group }] = [chosen(scope), scope];
  // States and policies are part of a path, so that a change discards the old explanation at once.
  if (connection) {
    const { client, server, port, state, policies } = connection;
    if (formerOwner(scope, connection)) return null;
    const ends = { one: client.address, other: server.address };
    return `why?${new URLSearchParams({ ...ends, port: port.replace("protocol ", ""), state, policies })}`;
  }
  if (level === "host") return `host?${new URLSearchParams({ id: host.id, state: host.state })}`;
  if (!POD_KINDS.includes(group?.kind)) return null;
  return `pod?${new URLSearchParams({ address: group.ends[0].address, name: group.name })}`;
}

// Return the end of a connection whose address now belongs to another pod, which `why` would explain instead.
const formerOwner = ({ mesh }, { client, server }) =>
  [client, server].find((end) => end.kind === "unknown" && mesh.endByAddress.get(end.address).host);

// Return the connection to explain. Unless the URL names one, it is the line's latest, preferably with a port.
function chosen(scope) {
  const age = ({ ago }) => Math.floor(ago / SIMULTANEOUS_S);
  const lacksPort = ({ port }) => !port.includes("/");
  const byInterest = (one, other) =>
    age(one) - age(other) || lacksPort(one) - lacksPort(other) || order(keyOf(one), keyOf(other));
  const named = scope.selected.find((connection) => keyOf(connection) === scope.values.connection);
  return named ?? scope.selected.toSorted(byInterest)[0];
}

// Return the problems of the hosts in the scope, and the failing links between applications.
export function troubleOf(scope) {
  const members = scope.group?.gateways ?? scope.pods;
  const ids = new Set(scope.group ? members.map(({ host }) => host?.id) : scope.hosts().map((host) => host.id));
  const failing = scope.connections.filter(({ state }) => state !== "allowed");
  return {
    problems: scope.mesh.problems.filter(({ about }) => !scope.level || about.some((id) => ids.has(id))),
    links: linksOf(failing, (end) => end.groups.app).sort((one, other) => order(one.key, other.key)),
  };
}

// Return the panel's content. `reply` is the server's reply to `questionOf(scope)`, or null while it is loading.
export function panelOf(scope, links, reply) {
  if (scope.selected.length) return explanation(scope, reply);
  const { mesh, host, level } = scope;
  const trouble = troubleOf(scope);
  const cards = [
    list("Problems", trouble.problems, (problem) => problemCard(scope, problem), CARDS_MAX),
    Object.entries(FAILURES).map(([state, { title }]) =>
      list(
        title,
        trouble.links.filter((link) => listedState(link) === state),
        (link) => linkCard(scope, link),
        CARDS_MAX,
      ),
    ),
  ];
  const isWell =
    !level &&
    !trouble.problems.length &&
    trouble.links.every(isPast) &&
    mesh.hosts.every(({ state }) => state !== "waiting");
  const [title, parts] = partsOf(scope);
  const left =
    mesh.left_out > 0 &&
    `${count(mesh.left_out, "quiet connection is", "quiet connections are")} left out, because there are too many.`;
  return [
    goneNote(scope),
    level && heading(scope, reply?.answer?.addresses),
    isWell &&
      h(
        "div.card.good.live",
        { key: "well" },
        h("strong", null, "All is well"),
        h(
          "p",
          null,
          mesh.seen_from
            ? [name(mesh.hostById.get(mesh.seen_from).name), " sees no problem, and denies nothing."]
            : mesh.hosts.every((other) => other.is_asked)
              ? "No host has a problem, and nothing is denied."
              : "The hosts that are asked see no problem, and deny nothing.",
        ),
      ),
    cards,
    scope.group?.kind === "route" ? routeDetails(scope) : !scope.group && routeList(scope),
    scope.group?.kind === "device" && [tunnelList(scope), renewalNote(scope.group)],
    list("Labels", reply?.answer?.labels ?? [], (label) => h("div.row", { key: label }, h("code", null, name(label)))),
    list(
      "Connections",
      links.filter(({ state }) => state === "allowed"),
      (link) => linkRow(scope, link),
    ),
    list(
      title,
      parts.sort((one, other) => order(one.name, other.name)),
      (part) => groupRow(scope, part),
    ),
    level === "host" && [
      list("Tunnels without a direct UDP path", host.paths, (path) => pathRow(scope, path)),
      told(scope, "How it is reached", reply),
    ],
    [left, ...mesh.notes].filter(Boolean).map((note) => h("p.note", { key: note }, sentence(note))),
  ];
}

const goneNote = (scope) =>
  scope.isGone && h("p.note", { key: "gone" }, "What you have selected is no longer in the mesh.");

// Return a title and the groups at the next level of detail below the scope.
function partsOf(scope) {
  const { group, level } = scope;
  const of = (ends, closer) => [...new Set(ends.map((end) => end.groups[closer]))];
  if (level === "pod" || group?.kind === "device") return ["", []];
  if (group?.kind === "others" || group?.kind === "route") return ["Addresses", of(group.ends, "pod")];
  if (level === "app") return [`${capitalised(group.ends[0].kind)}s`, of(scope.pods, "pod")];
  const [apps, namespaces] = [of(scope.pods, "app"), of(scope.pods, "namespace")];
  return level !== "host" && apps.length > 2 * ROWS_MAX && namespaces.length > 2
    ? [namespacesTitle(scope.mesh), namespaces]
    : [appsTitle(apps), apps];
}

export const namespacesTitle = (mesh) => (mesh.pods.some(({ kind }) => kind === "pod") ? "Namespaces" : "Projects");

function appsTitle(apps) {
  const devices = apps.filter(({ kind }) => kind === "device").length;
  return devices === 0 ? "Applications" : devices < apps.length ? "Applications and devices" : "Devices";
}

function heading(scope, addresses) {
  const { host, group, level } = scope;
  const top = (kind, title, ...facts) =>
    h(
      "div.top",
      { key: "top" },
      h("small", null, kind),
      h("h2", { class: [group?.colour] }, group?.colour && h("i.dot"), name(title)),
      h("p", null, ...facts),
    );
  const pods = podCounts(scope.pods, scope.hosts());
  if (level === "place")
    return top("Place", scope.levels.place, dotted([count(scope.hosts().length, "host"), ...pods]));
  if (level === "host")
    return top(
      "Host",
      host.name,
      dotted(
        [
          STATES[host.state],
          host.address,
          ...pods,
          host.rtt_ms !== null && roundTrip(host.rtt_ms),
          host.version,
        ].filter(Boolean),
      ),
    );
  const [end] = group.ends;
  if (group.kind === "route") return top("Routed network", group.name, dotted(detailOf(scope, group)));
  if (group.kind === "device") return top("Device", group.name, name(group.namespace));
  if (POD_KINDS.includes(group.kind))
    return top(
      capitalised(group.kind),
      group.name,
      dotted([end.namespace, ...(addresses?.length ? addresses : [end.address])].filter(Boolean)),
      " · on ",
      h("a", { href: scope.toHost(end.host) }, name(end.host.name)),
      end.host.isLost && ", which does not answer",
    );
  const hosts = scope.pods.length ? [`on ${count(new Set(scope.pods.map((pod) => pod.host)).size, "host")}`] : [];
  const namespace = end.kind === "pod" ? "Namespace" : end.kind === "container" && end.namespace ? "Project" : "Group";
  return top(
    { application: "Application", namespace, host: "Host" }[group.kind] ?? "Other",
    group.name,
    dotted([...detailOf(scope, group), ...hosts]),
  );
}

export function list(title, items, row, most = ROWS_MAX) {
  if (!items.length) return null;
  const shown = items.slice(0, opened.get(title) ?? most);
  const added = Math.min(items.length - shown.length, MORE_ROWS_MAX);
  const [more, rows] = added ? [`Show ${added} more`, shown.length + added] : ["Show fewer", most];
  return h(
    "section",
    { key: title },
    h("h3", null, title, h("small", null, items.length.toLocaleString("en"))),
    h(
      "div.rows.arrows",
      null,
      shown.map(row),
      items.length > most && h("button.more", { key: "more", "data-list": title, "data-rows": rows }, more),
    ),
  );
}

const arrow = (from, to) => [name(from), h("span.to", null, " → "), name(to)];
const titleOf = (group) =>
  group.namespace && group.kind === "application" ? `${group.namespace}/${group.name}` : group.name;

function problemCard(scope, { code, sentence: text, remedy, about, seen_by }) {
  const hosts = about.map((id) => scope.mesh.hostById.get(id)).filter(Boolean);
  const title = hosts.length
    ? some(hosts, 3, (host) => h("a", { href: scope.toHost(host) }, name(host.name)))
    : some(seen_by, 3, name);
  return h(
    "div.card.bad.problem",
    { key: `${code} ${about} ${seen_by[0]}` },
    h("strong", null, title),
    h("p", null, sentence(withoutIds(scope.mesh, text))),
    remedy && h("p.remedy", null, sentence(remedy)),
    code !== "unknown" &&
      h(
        "small",
        null,
        h("code", null, `weavemesh help ${code}`),
        " · seen by ",
        some(seen_by, 1, name),
      ),
  );
}

function linkCard(scope, link) {
  const [from, to] = [link.from, link.to].map((group) =>
    link.from.namespace === link.to.namespace ? (group.title ?? group.name) : titleOf(group),
  );
  return h(
    "a.card",
    { key: link.key, href: scope.toLink(link), class: [FAILURES[listedState(link)].tone] },
    h("strong", null, link.from === link.to ? ["inside ", name(from)] : arrow(from, to)),
    h("p", null, portsOf(link), ": ", verdictOf(link)),
    h("small", null, isDenied(link.state) && `${ago(link.ago)} · `, h("span.why", null, "Why?")),
  );
}

export const row = (attributes, main, second, side) =>
  h(
    "a.row",
    attributes,
    h("span.main", null, main, second && [" ", h("small", null, second)]),
    h("span.side", null, side),
  );

function linkRow(scope, link) {
  const [from, to] = [link.from, link.to].map((group) => group.title ?? group.name);
  const main = link.from === link.to ? ["inside ", name(from)] : arrow(from, to);
  return row({ key: link.key, href: scope.toLink(link) }, main, portsOf(link), traffic(link));
}

export const groupRow = (scope, group, namespace) =>
  row(
    { key: group.key, href: scope.toGroup(group), class: [group.colour], "data-group": group.key },
    [group.colour && h("i.dot"), name(group.title ?? group.name)],
    namespace && name(namespace),
    dotted(detailOf(scope, group)),
  );

const pathRow = (scope, { to, relay, isTcp }) =>
  row(
    { key: to.id, href: scope.toHost(to), class: [relay === null && "denied"] },
    name(to.name),
    null,
    relay === null ? "no path" : [relay ? ["through ", name(relay)] : "direct", isTcp && ", over TCP"],
  );

// List the hosts on which the selected device was added.
const tunnelList = (scope) =>
  list(
    "Tunnels",
    scope.group.ends.toSorted((one, other) => order(one.host.name, other.host.name)),
    ({ host, address, isExpired }) => {
      const state = isExpired ? "expired" : STATES[host.state];
      return row({ key: address, href: scope.toHost(host) }, name(host.name), address, state);
    },
  );

function renewalNote({ ends }) {
  const hosts = ends.filter(({ isExpired }) => isExpired).map(({ host }) => host.name);
  // The namespace of a device in another cluster begins with that cluster's name.
  const fullName = [ends[0].namespace.split("/").at(-1), ends[0].name].filter(Boolean).join("/");
  const command = h("code", null, "weavemesh device set ", name(fullName), " --expires 30d");
  const text = ["To renew it, run ", command, " on ", some(hosts, 3, name), "."];
  return hosts.length > 0 && h("p.note", { key: "renewal" }, text);
}

// List the routes of the hosts in the scope, broken routes first.
function routeList(scope) {
  const routes = scope.mesh.routes
    .map((route) => ({ route, ...routeState(route, scope.hosts()) }))
    .filter(({ uses }) => uses.length > 0)
    .sort((one, other) => other.isBroken - one.isBroken);
  return list("Routes", routes, ({ route, isBroken, text }) =>
    row(
      { key: route.key, href: scope.toGroup(route), class: ["route", isBroken && "bad"], "data-group": route.key },
      name(route.name),
      null,
      name(text),
    ),
  );
}

// List the gateways of the selected route, and describe how each host reaches the network.
function routeDetails(scope) {
  const { uses, used } = routeState(scope.group, scope.hosts());
  const gatewayRow = ({ name: title, host }) => {
    const fault = host ? host.state === "silent" && STATES.silent : "not in the mesh";
    return row(
      { key: title, href: host && scope.toHost(host), class: [fault ? "bad" : used.includes(title) && "good"] },
      name(title),
      null,
      fault || (used.includes(title) ? "in use" : "not in use"),
    );
  };
  const useItem = ({ state, gateway, reason, hosts }) =>
    h(
      "li",
      { class: [state === "no-gateway" && "bad"] },
      some(hosts, 3, (host) => name(host.name)),
      ": ",
      {
        active: ["via ", name(gateway)],
        serving: "directly, as a gateway",
        skipped: "skipped",
        "no-gateway": "no gateway, so packets are dropped",
      }[state],
      reason && [" (", sentence(reason), ")"],
    );
  return [
    list("Gateways", scope.group.gateways, gatewayRow),
    h("section", { key: "uses" }, h("h3", null, "How hosts reach it"), h("ul.sentences", null, uses.map(useItem))),
  ];
}

// Remove the peer ID from each "nickname (ID)" in an agent's text, unless another host has the same nickname.
const withoutIds = (mesh, text) =>
  text.replace(/ \((\w{16})\)/g, (whole, id) => (mesh.hostById.get(id)?.name.includes(id) === false ? "" : whole));

function told(scope, title, reply) {
  const sentences = reply && (reply.answer ?? [reply.error]);
  const items = sentences?.map((text) => h("li", null, sentence(withoutIds(scope.mesh, text))));
  return h(
    "section",
    { key: title },
    h("h3", null, title),
    items ? h("ul.sentences", null, items) : h("p.note", null, "Asking…"),
  );
}

function explanation(scope, reply) {
  const connection = chosen(scope);
  const gone = formerOwner(scope, connection);
  const owner = gone && scope.mesh.endByAddress.get(gone.address);
  const why = gone ? { answer: [`${gone.address} now belongs to ${owner.name}, not to ${gone.name}`] } : reply;
  const { client, server, port, state } = connection;
  const end = (one) => h("a", { href: scope.toGroup(one.groups.pod) }, name(one.name));
  const stateText = (one) =>
    one.state === "allowed" ? traffic(one) : isDenied(one.state) ? ago(one.ago) : "no answer";
  const connectionRow = (one) => {
    const attributes = {
      key: keyOf(one),
      href: scope.toConnection(one),
      class: [stateClass(one)],
      "aria-current": one === connection && "true",
    };
    return row(attributes, arrow(one.client.name, one.server.name), one.port, stateText(one));
  };
  return [
    h("a.close", { key: "close", href: scope.up(), "aria-label": "Close", title: "Close (Escape)" }, "×"),
    goneNote(scope),
    h(
      "div.top",
      { key: "top" },
      h("small", null, "Connection"),
      h("h2", null, end(client), h("span.to", null, " → "), end(server)),
    ),
    h(
      "div.card",
      { key: "verdict", class: [FAILURES[listedState(connection)]?.tone ?? "good"] },
      h("strong", null, `${port}: `, verdictOf(connection) || "allowed"),
      state !== "unanswered" &&
        h(
          "p",
          null,
          isDenied(state)
            ? `last packet: ${ago(connection.ago)}`
            : dotted([...new Set([traffic(connection), `${connection.count} open`])]),
        ),
    ),
    told(scope, "Why", why),
    scope.selected.length > 1 && list("All of this line", scope.selected.toSorted(byUrgency), connectionRow),
  ];
}
