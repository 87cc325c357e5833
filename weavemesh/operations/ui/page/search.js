// Lists the search results. The page itself matches the names that it draws, so that results appear at once. The server
// adds whatever `weavemesh ps --all` and `weavemesh why` accept (weavemesh/operations/ui/search.py).

import { h, name, sentence } from "./dom.js";
import { groupRow, list, namespacesTitle, row } from "./panel.js";
import { order, POD_KINDS } from "./words.js";

const NOTHING = { exact: [], partial: [], hosts: [], owners: [] };
// How well a result matches, best first.
const [NAMED, EXACT, IN_NAME, ELSEWHERE] = [0, 1, 2, 3];
// The order of the kinds among exact matches. Other kinds come last.
const KINDS = ["machine", ...POD_KINDS, "application", "namespace"];

// The latest results, because the panel is redrawn whenever the pointer moves.
let latest = {};

// Return the results, best first, as {item, kind, rank}. An item is a host, a group, or an address that is not drawn.
function ranked(mesh, text, matches) {
  if (latest.mesh === mesh && latest.text === text && latest.matches === matches) return latest.results;
  const results = new Map();
  const add = (item, kind, rank) => {
    if (item && rank < (results.get(item)?.rank ?? Infinity)) results.set(item, { item, kind, rank });
  };
  const wanted = text.toLowerCase();
  const compare = (item, kind, ...texts) => {
    const lower = texts.map((other) => other.toLowerCase());
    if (lower.some((other) => other.includes(wanted))) add(item, kind, lower.includes(wanted) ? NAMED : IN_NAME);
  };
  for (const host of mesh.hosts) compare(host, "machine", host.name, host.address, host.id);
  for (const group of mesh.groups.values()) {
    const addresses = group.level === "pod" || group.kind === "device" ? group.ends.map((end) => end.address) : [];
    if (group.kind !== "host") compare(group, group.kind, group.name, fullName(group), ...addresses);
  }
  for (const [rank, found] of [
    [EXACT, matches.exact],
    [ELSEWHERE, matches.partial],
  ])
    for (const [address, title, route] of found) {
      const end = mesh.endByAddress.get(address);
      if (end?.kind === "host" && end.host) add(end.host, "machine", rank);
      else if (end && (end.name === title || !end.host)) add(end.groups.pod, end.groups.pod.kind, rank);
      else add({ name: title, address, route: mesh.groups.get(`route ${route}`) }, "address", rank);
    }
  for (const id of matches.hosts) add(mesh.hostById.get(id), "machine", EXACT);
  for (const id of matches.owners) add(mesh.hostById.get(id), "machine", ELSEWHERE);
  const place = ({ kind, rank }) => (rank > EXACT || !KINDS.includes(kind) ? KINDS.length : KINDS.indexOf(kind));
  const sorted = [...results.values()].sort(
    (one, other) =>
      one.rank - other.rank ||
      place(one) - place(other) ||
      order(one.item.name, other.item.name) ||
      order(one.item.namespace ?? "", other.item.namespace ?? ""),
  );
  latest = { mesh, text, matches, results: sorted };
  return sorted;
}

const fullName = ({ namespace, name }) => (namespace ? `${namespace}/${name}` : name);

// Return whether the first result is certain without the server's reply.
export const isSettled = (mesh, text) => ranked(mesh, text, NOTHING)[0]?.rank === NAMED;

// Return the panel's content. `reply` is the server's reply for the text, or null while it is loading.
export function resultsOf(scope, text, reply) {
  const results = ranked(scope.mesh, text, reply?.answer ?? NOTHING);
  const resultRow = ({ item, kind }) => {
    if (kind === "machine")
      return row({ key: item.id, href: scope.toHost(item) }, name(item.name), null, name(item.place));
    if (kind !== "address") return groupRow(scope, item, POD_KINDS.includes(kind) && item.namespace);
    const href = item.route && scope.toGroup(item.route);
    return row({ key: item.address, href }, name(item.name), null, item.route?.name ?? item.address);
  };
  const others = results.filter(({ rank }) => rank > EXACT);
  const titles = {
    machine: "Hosts",
    namespace: namespacesTitle(scope.mesh),
    application: "Applications",
    pod: "Pods",
    container: "Containers",
    device: "Devices",
    route: "Routes",
  };
  const sections = Map.groupBy(others, ({ kind }) => titles[kind] ?? "Others");
  // A section with a match in a name precedes one that only has matches in labels.
  const best = (title) => sections.get(title)?.[0].rank ?? ELSEWHERE;
  const ifEmpty = reply ? "Nothing has this name, address or label." : "Searching…";
  const note = reply?.error ?? (!results.length && ifEmpty);
  return [
    list("Exact matches", results.slice(0, results.length - others.length), resultRow),
    [...Object.values(titles), "Others"]
      .sort((one, other) => best(one) - best(other))
      .map((title) => list(title, sections.get(title) ?? [], resultRow)),
    note && h("p.note", { key: "note" }, sentence(note)),
  ];
}
