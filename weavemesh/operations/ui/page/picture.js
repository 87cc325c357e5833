// Chooses the groups and links that the graph shows, with as much detail as possible without clutter.

import { isDenied, isPast, linksOf } from "./mesh.js";
import { order } from "./words.js";

// Maximum number of an application's pods to draw separately. A larger application is drawn as a single box.
const PODS_MAX = 5;
// With room for fewer boxes than this, some are left out, because coarser groups would leave no way to a single pod.
const GROUPING_BOXES_MIN = 6;
const LINKS_PER_BOX = 1.7;
// Maximum number of denied or unanswered links to draw.
const TROUBLED_MAX = 8;

// Return the candidate grouping levels as [inside the scope, outside the scope] pairs, most detailed first.
function levelsFor(scope) {
  const apps = [
    ["app", "app"],
    ["app", "namespace"],
  ];
  if (scope.level === "pod")
    return [
      ["pod", "pod"],
      ["pod", "app"],
      ["pod", "namespace"],
    ];
  if (scope.level === "app")
    return scope.group.ends.filter((end) => scope.has(end)).length <= PODS_MAX ? [["pod", "app"], ...apps] : apps;
  const hasNamespaces = new Set(scope.pods.map((pod) => pod.groups.namespace)).size > 2;
  return hasNamespaces ? [...apps, ["namespace", "namespace"]] : apps;
}

// Caches the grouping choices per scope, because the graph is redrawn whenever the pointer enters a box.
const known = new WeakMap();

function choicesOf(scope) {
  if (!known.has(scope)) {
    const ends = [...new Set(scope.connections.flatMap(({ client, server }) => [client, server]))];
    // Applications in the same namespace as the selected one are never collapsed into a single box.
    const own = scope.group?.ends[0]?.groups.namespace;
    const ways = levelsFor(scope).map(
      ([inside, outside]) =>
        (end) =>
          end.groups[
            scope.has(end) ? inside : outside === "namespace" && end.groups.namespace === own ? "app" : outside
          ],
    );
    known.set(
      scope,
      ways.map((groupOf) => ({ groupOf, boxes: new Set(ends.map(groupOf)).size })),
    );
  }
  return known.get(scope);
}

// Choose the groups and links to draw. `drawn` maps each previously drawn link to its peak traffic. Such links stay in
// the graph unless others are much busier.
export function pictureOf(scope, drawn, boxesMax) {
  const choices = choicesOf(scope);
  const choice = choices.find(({ boxes }) => boxes <= Math.max(boxesMax, GROUPING_BOXES_MIN)) ?? choices.at(-1);
  choice.links ??= linksOf(scope.connections, choice.groupOf);
  const { groupOf, links } = choice;
  const peak = (link) => Math.max((link.rate ?? 0) + link.count, drawn.get(link.key) ?? 0);
  const weight = (link) => peak(link) * (drawn.has(link.key) ? 4 : 1);
  const sorted = links.toSorted((one, other) => weight(other) - weight(one) || order(one.key, other.key));
  const troubled = sorted
    .filter(({ state }) => state !== "allowed")
    .sort((one, other) => isPast(one) - isPast(other) || isDenied(other.state) - isDenied(one.state));
  const [groups, shown] = [new Set(), []];
  // Reserve space for working links, so that many failing links cannot crowd them out.
  const [working, first] = [sorted.filter(({ state }) => state === "allowed"), Math.ceil(boxesMax / 4)];
  const foremost = [...troubled.slice(0, first), ...working.filter(({ from, to }) => from !== to).slice(0, first)];
  for (const link of new Set([...foremost, ...troubled.slice(0, TROUBLED_MAX), ...working])) {
    const hasRoom = new Set([...groups, link.from, link.to]).size <= boxesMax;
    if (
      hasRoom &&
      (link.from === link.to || shown.filter(({ from, to }) => from !== to).length < LINKS_PER_BOX * boxesMax)
    ) {
      groups.add(link.from).add(link.to);
      shown.push(link);
    }
  }
  const byName = (one, other) => order(one.key, other.key);
  const routes = scope.level ? [] : scope.mesh.routes;
  const others = [...new Set(scope.pods.map(groupOf)), ...routes].filter((group) => !groups.has(group));
  return {
    groups: [...groups].sort(byName),
    shown,
    links,
    others: others.sort(byName),
    drawn: new Map(shown.map((link) => [link.key, peak(link)])),
  };
}
