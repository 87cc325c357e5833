// Draws where things run, with a frame for each place and a tile for each host. Tiles shrink as the host count grows.

import { h, name } from "./dom.js";
import { count, firstNames, hostName, order, podCounts, roundTrip, shortened } from "./words.js";

// Maximum number of hosts that are drawn as large tiles.
const LARGE_MAX = 12;
// Maximum number of hosts that are drawn as small tiles instead of dots. A selected place never uses dots.
const SMALL_MAX = 60;
// Maximum total length of the application names in a large tile.
const APP_LETTERS_MAX = 64;
// With more places than this, the list may need scrolling, so places with problems are sorted first.
const PLACES_MAX = 8;
// Maximum number of hosts with problems that keep a named tile in a place that is drawn as dots.
const NAMED_MAX = 4;

export const STATES = {
  well: "",
  ailing: "has a problem",
  silent: "no answer",
  connecting: "connecting",
  waiting: "being asked",
  "no access": "cannot be asked",
};

const isTroubled = (host) => ["ailing", "silent", "no access"].includes(host.state);

// Return the frames of all places in the scope. `pointed` is the key of the group under the pointer.
export function placesOf(scope, pointed) {
  const { mesh } = scope;
  const isCrowded = mesh.hosts.length > LARGE_MAX;
  const hosts = mesh.hosts.filter((host) => !isCrowded || (scope.levels.place ?? host.place) === host.place);
  const size = hosts.length <= LARGE_MAX ? "large" : hosts.length <= SMALL_MAX || scope.levels.place ? "small" : "dots";
  const letters = Math.max(...hosts.map((host) => hostName(host).length));
  const group = mesh.groups.get(pointed) ?? scope.group;
  const selected = scope.selected.flatMap(({ client, server }) => [client.host, server.host]);
  const members = group?.gateways ?? group?.ends;
  const lit = new Set(
    mesh.groups.has(pointed) || !selected.length
      ? (members?.flatMap((member) => member.host ?? []) ?? (scope.level ? scope.hosts() : []))
      : selected,
  );
  const hasLight = lit.size > 0 && (group || !hosts.every((host) => lit.has(host)));
  const places = [...Map.groupBy(hosts, (host) => host.place)];
  if (places.length > PLACES_MAX) places.sort(([, one], [, other]) => other.some(isTroubled) - one.some(isTroubled));
  return places.map(([place, all]) => {
    const named = new Set(size === "dots" ? all.filter(isTroubled).slice(0, NAMED_MAX) : []);
    const tiles = [...named, ...all.filter((host) => !named.has(host))].map((host) => {
      const classes = [
        named.has(host) ? "small" : size,
        host.state.replace(" ", "-"),
        hasLight && (lit.has(host) ? "lit" : "faint"),
      ];
      return tile(scope, host, classes);
    });
    return h(
      "div.place",
      { key: place, class: [size], style: { "--hosts": all.length, "--letters": letters, "--title": place.length } },
      h(
        "a.title",
        { href: scope.toPlace(place), "aria-current": scope.levels.place === place && "true" },
        name(place),
        h("small", null, count(all.length, "host")),
      ),
      h("div.tiles", null, tiles),
    );
  });
}

function tile(scope, host, classes) {
  const relayed = host.paths.filter(({ relay }) => relay).length;
  const overTcp = host.paths.filter(({ isTcp }) => isTcp).length;
  const own = host.id === scope.mesh.seen_from ? "this host" : host.rtt_ms !== null && roundTrip(host.rtt_ms);
  const paths = [relayed > 0 && `${relayed} relayed`, overTcp > 0 && `${overTcp} over TCP`];
  const state = STATES[host.state] || [own, ...paths].filter(Boolean).join(" · ");
  const role = host.routes.length > 0 && "gateway";
  const text = [host.name, ...podCounts(host.pods, [host]), role, state].filter(Boolean).join(", ");
  const attributes = {
    key: host.id,
    href: scope.toHost(host),
    class: classes,
    title: text,
    "aria-label": text,
    "aria-current": scope.host === host && "true",
  };
  if (classes[0] === "dots") return h("a.host", attributes);
  const head = (small) =>
    h(
      "span.head",
      null,
      h("i.light"),
      h("strong", null, name(hostName(host, classes[0] === "large" ? Infinity : undefined))),
      h("small", null, small),
    );
  if (classes[0] === "small") return h("a.host", attributes, head(isTroubled(host) && "✕"));
  const apps = [...Map.groupBy(host.pods, (pod) => pod.groups.app)].sort(([one], [other]) => order(one.key, other.key));
  let letters = 0;
  const fitting = apps.filter(([app]) => (letters += shortened(app.name).length + 3) <= APP_LETTERS_MAX);
  const chips = fitting.map(([app, pods]) =>
    h(
      "span.app",
      { key: app.key, class: [app.colour] },
      h("i.dot"),
      name(shortened(app.name)),
      pods.length > 1 && ` ×${pods.length}`,
    ),
  );
  const none = podCounts([], [host])[0] ?? (host.isLost ? `no known ${host.noun}s` : `no ${host.noun}s`);
  const more = apps.length > fitting.length ? `and ${apps.length - fitting.length} more` : apps.length === 0 && none;
  const networks = firstNames(host.routes.map((route) => route.name));
  return h(
    "a.host",
    attributes,
    head(state),
    h("span.apps", null, chips, more && h("span.app", { key: "more" }, more)),
    networks && h("span.apps.gateway", null, h("span", null, "gateway to ", name(networks))),
  );
}

// Return the summary of the tunnels that is shown next to the heading.
export function tunnelsOf({ hosts, indirect, over_tcp }) {
  const lost = indirect.filter(([, , relay]) => relay === null).length;
  const relayed = indirect.length - lost;
  const silent = hosts.filter((host) => host.state === "silent").length;
  if (hosts.length === 1) return "This host has no peers yet.";
  const parts = [
    silent > 0 && `${count(silent, "host does", "hosts do")} not answer`,
    relayed > 0 && `${count(relayed, "tunnel passes", "tunnels pass")} a relay`,
    over_tcp.length > 0 && `${count(over_tcp.length, "tunnel uses", "tunnels use")} TCP`,
    !silent && lost > 0 && `${count(lost, "pair has", "pairs have")} no path`,
  ];
  return `All tunnels are encrypted. ${parts
    .filter(Boolean)
    .map((part) => `${part}.`)
    .join(" ")}`;
}
