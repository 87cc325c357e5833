// Draws the communication graph, with a box for each group and a line for each link between groups.

import { h, name } from "./dom.js";
import { layers, place } from "./layout.js";
import { isDenied, isPast, routeState } from "./mesh.js";
import { pictureOf } from "./picture.js";
import {
  ago, count, firstNames, hostName, order, POD_KINDS, podCounts, shortened, sizeOf, some, traffic,
} from "./words.js";

// Size limits for the graph, tried in order until it fits. `ranks` is the maximum number of layers of boxes.
const LIMITS = [
  { boxes: 18 },
  { boxes: 14 },
  { boxes: 11 },
  { boxes: 8 },
  { boxes: 8, ranks: 4 },
  { boxes: 6, ranks: 3 },
];
// Further limits for a graph that would otherwise be cut off at the side, as on a phone.
const NARROW_LIMITS = [{ boxes: 5 }, { boxes: 4 }, { boxes: 3 }, { boxes: 2 }];
// A graph with at most this many lines draws and labels all of them.
const FEW_LINES = 12;
// Minimum area per label, in square pixels. With less space, only denied and unanswered lines are labelled.
const ROOM_PER_LABEL = 45000;
// Maximum number of layers of boxes in a graph with more than FEW_LINES lines.
const RANKS_MAX = 5;
// Maximum number of ports to list in a label.
const PORTS_MAX = 3;
// Maximum number of groups to list below the graph because they are not drawn.
const OTHERS_MAX = 6;
// Maximum number of boxes to show when there are no connections.
const IDLE_MAX = 24;
// Height of a box in pixels. It must match map.css.
const BOX_HEIGHT = 62;
const LINE_HEIGHT = 16;
const INNER_HEIGHT = 23;
const [BOX_WIDTH_MAX, LABEL_WIDTH_MAX] = [240, 190];

const pen = new OffscreenCanvas(1, 1).getContext("2d");

function widthOf(text, font) {
  pen.font = `${font} ${getComputedStyle(document.body).fontFamily}`;
  return Math.ceil(pen.measureText(text).width);
}

// Shorten a name until it fits the width. The browser would otherwise cut off its end, where similar names differ.
function fitted(text, font, width) {
  let letters = Math.min([...text].length, 40);
  while (letters > 4 && widthOf(shortened(text, letters), font) > width) letters--;
  return shortened(text, letters);
}

// Caches the previous layout for each set of limits.
const earlier = new Map();

// Choose the boxes and lines that fit the limits, and lay them out in the available space.
function arranged(scope, room, limits) {
  const before = earlier.get(limits);
  const picture = pictureOf(scope, before?.drawn ?? new Map(), limits.boxes);
  const between = picture.shown.filter(({ from, to }) => from !== to);
  const isDense = between.length > Math.max(FEW_LINES, (room.width * room.height) / ROOM_PER_LABEL);
  const boxes = picture.groups.map((group) => ({ key: group.key, ...boxSize(scope, group, innerOf(picture, group)) }));
  const edges = between.map((link) => ({
    key: link.key,
    from: link.from.key,
    to: link.to.key,
    ...labelSize(link, isDense),
  }));
  // Recompute the layout only if the shape has changed, so that boxes do not move when only the rates change.
  const shape = JSON.stringify([boxes, edges.toSorted((one, other) => order(one.key, other.key))]);
  if (shape !== before?.shape) {
    const ranks = limits.ranks ?? (between.length > FEW_LINES ? RANKS_MAX : boxes.length);
    earlier.set(limits, { shape, graph: boxes.length ? layers(boxes, edges, ranks) : null });
  }
  // Remember the drawn links only after all hosts have responded, so that the fastest hosts do not bias the choice.
  if (scope.mesh.hosts.every(({ state }) => state !== "waiting")) earlier.get(limits).drawn = picture.drawn;
  const { graph } = earlier.get(limits);
  return { picture, between, isDense, boxes, placed: graph && place(graph, room) };
}

// Return the links within a group. Allowed traffic within a namespace is omitted, because it is expected.
const innerOf = ({ shown }, group) =>
  shown.filter(
    ({ from, to, state }) => from === group && to === group && (group.kind !== "namespace" || state !== "allowed"),
  );

// Return the graph, the notes around it, and its links. `pointed` is the key of the box under the pointer.
export function graphOf(scope, room, pointed) {
  let arrangement;
  for (const limits of LIMITS) {
    arrangement = arranged(scope, room, limits);
    if (arrangement.placed?.fits !== false) break;
  }
  const isTooWide = ({ placed }) => placed && Math.floor(placed.width * placed.scale) > room.width;
  for (const limits of NARROW_LIMITS) if (isTooWide(arrangement)) arrangement = arranged(scope, room, limits);
  const { picture, between, isDense, boxes, placed } = arrangement;
  const { groups, links, others } = picture;
  if (!placed) return { links, graph: withoutLinks(scope, others), below: legend(scope) };
  const lines = between.filter(({ key }) => placed.edges.has(key));
  const selected = new Set(scope.selected);
  const isSelected = (link) => link.connections.some((connection) => selected.has(connection));
  const isPointed = groups.some(({ key }) => key === pointed);
  const classes = (link) => {
    const isLit = isPointed ? link.from.key === pointed || link.to.key === pointed : isSelected(link);
    return [
      stateClass(link),
      isLit && "lit",
      !isLit && (isPointed || selected.size > 0) && "faint",
      isDense && "dense",
    ];
  };
  const at = ([x, y], { width, height }) => ({
    left: `${x - width / 2}px`,
    top: `${y - height / 2}px`,
    width: `${width}px`,
    height: `${height}px`,
  });
  const size = (scale) => ({
    width: `${Math.floor(placed.width * scale)}px`,
    height: `${Math.floor(placed.height * scale)}px`,
  });
  const inReadingOrder = [...placed.boxes.keys()].map((key) => scope.mesh.groups.get(key));
  const drawing = h(
    "div.drawing",
    { style: { ...size(1), scale: placed.scale } },
    h(
      "svg",
      { "aria-hidden": "true", style: size(1) },
      lines.toReversed().map((link) => curve(scope, link, placed.edges.get(link.key), classes(link))),
    ),
    inReadingOrder.map((group) =>
      h(
        "div.spot",
        { key: group.key, style: at(placed.boxes.get(group.key), boxes[groups.indexOf(group)]) },
        box(scope, group, links),
        innerOf(picture, group).map((link) =>
          h(
            "a.inner",
            { key: link.key, href: scope.toLink(link), class: classes(link), title: spoken(link) },
            innerText(link),
          ),
        ),
      ),
    ),
    lines.map((link) => {
      const size = labelSize(link, isDense);
      const attributes = {
        key: link.key,
        href: scope.toLink(link),
        class: classes(link),
        "aria-label": spoken(link),
        title: spoken(link),
      };
      return (
        size.width > 0 &&
        h(
          "a.label",
          { ...attributes, style: at(placed.edges.get(link.key).label, size) },
          labelLines(link).map((text) => h("span", null, text)),
        )
      );
    }),
  );
  const hidden = links.filter(({ from, to }) => from !== to).length - lines.length;
  return {
    links,
    note: hidden > 0 && `${count(hidden, "line is", "lines are")} left out. Select a box to see its own.`,
    graph: h("div.frame", { style: size(placed.scale) }, drawing),
    below: [others.length > 0 && notDrawn(scope, others, links), legend(scope, lines)],
  };
}

export const stateClass = (link) => (isPast(link) ? "past" : isDenied(link.state) ? "denied" : link.state);

// ---- boxes ----

// Return the parts of the detail line that is shown below a group's name.
export function detailOf(scope, group) {
  if (group.kind === "route") return [routeState(group, scope.hosts()).text];
  const [end] = group.ends;
  if (group.kind === "device") {
    const working = group.ends.filter(({ isExpired }) => !isExpired);
    const hosts = (working.length ? working : group.ends).map(({ host }) => hostName(host)).sort(order);
    return [group.namespace, `${working.length ? "" : "expired "}device of ${firstNames(hosts)}`].filter(Boolean);
  }
  const [inside, all] = [sizeOf(group.ends.filter((other) => scope.has(other))), sizeOf(group.ends)];
  const isPart = inside > 0 && inside < all;
  const pods = isPart ? [`${inside} of ${count(all, end.kind)}`] : podCounts(group.ends);
  if (group.kind === "application") return [group.namespace, ...pods].filter(Boolean);
  if (group.kind === "namespace")
    return isPart || end.kind === "device"
      ? pods
      : [count(new Set(group.ends.map((pod) => pod.groups.app)).size, "app"), ...pods];
  if (POD_KINDS.includes(group.kind)) return [`on ${hostName(end.host)}`];
  return [group.what ?? (end.name === end.address ? "address" : end.address)];
}

export const dotted = (parts) => parts.map((part, at) => [at > 0 && " · ", name(part)]);

const boxTitle = (group) => fitted(group.name, "600 15px", BOX_WIDTH_MAX - 50);

// Return the parts of a box's second line. Only the first can be a long name.
function boxDetail(scope, group) {
  const [first = "", ...rest] = detailOf(scope, group);
  const width = BOX_WIDTH_MAX - 32 - widthOf(["", ...rest].join(" · "), "12px");
  return [fitted(first, "12px", Math.max(width, 60)), ...rest];
}

function boxSize(scope, group, inner) {
  const widths = [
    widthOf(boxTitle(group), "600 15px") + 18,
    widthOf(boxDetail(scope, group).join(" · "), "12px"),
    ...inner.filter(({ state }) => state !== "allowed").map((link) => widthOf(innerText(link), "12px") + 6),
  ];
  const width = Math.max(Math.ceil((Math.max(...widths) + 30) / 12) * 12, inner.length ? 156 : 132);
  return { width: Math.min(width, BOX_WIDTH_MAX), height: BOX_HEIGHT + inner.length * INNER_HEIGHT };
}

function box(scope, group, links) {
  const isInside = group.ends.some((end) => scope.has(end));
  const isRoute = group.kind === "route";
  const isSilent = !isRoute && group.ends.every((end) => end.host?.isLost);
  const isDown = isSilent || (isRoute && routeState(group, scope.hosts()).isBroken);
  const isOnlyDenied =
    links.every(({ from, to, state }) => to !== group && (from !== group || isDenied(state))) &&
    links.some((link) => link.from === group && !isPast(link));
  const classes = [
    group.colour ?? "foreign",
    scope.level && (isInside ? "inside" : "outside"),
    isDown && "down",
    isOnlyDenied && "refused",
  ];
  return h(
    "a.box",
    { key: group.key, href: scope.toGroup(group), class: classes, "data-group": group.key, title: group.name },
    h("strong", null, h("i.dot"), name(boxTitle(group))),
    h("small", null, isSilent ? "its host is silent" : dotted(boxDetail(scope, group))),
  );
}

const chip = (scope, group) =>
  h(
    "a.chip",
    { key: group.key, href: scope.toGroup(group), class: [group.colour], "data-group": group.key, title: group.name },
    h("i.dot"),
    name(shortened(group.name)),
    group.kind === "device" && group.ends.every(({ isExpired }) => isExpired) && " (expired)",
  );

function notDrawn(scope, others, links) {
  const talking = new Set(links.flatMap(({ from, to }) => [from, to]));
  const title = others.some((group) => talking.has(group)) ? "Not drawn" : "No connections seen";
  const more = others.length > OTHERS_MAX && h("span", null, `and ${others.length - OTHERS_MAX} more`);
  return h(
    "p.others.arrows",
    null,
    h("span", null, `${title}:`),
    others.slice(0, OTHERS_MAX).map((group) => chip(scope, group)),
    more,
  );
}

// ---- lines ----

export const verdictOf = ({ state, policies }) =>
  isDenied(state) ? [`${state} by policy `, some(policies, 1, name)] : state === "unanswered" && "no answer";

export const portsOf = ({ ports }) =>
  ports.length > 2 ? `${ports.length} ports` : ports.map(({ port }) => port).join(", ");

// Return the lines of a link's label. If `isTemplate` is true, rates are replaced by a placeholder of maximum width.
function labelLines(link, isTemplate = false) {
  const amount = (port) => (isTemplate ? "888 kB/s" : traffic(port));
  if (link.state === "unanswered") return [portsOf(link), "no answer"];
  if (isDenied(link.state)) {
    const by = link.policies.length > 1 ? ` and ${link.policies.length - 1} more` : "";
    const policy = fitted(link.policies[0] ?? "", "600 12px", LABEL_WIDTH_MAX - 18 - widthOf(by, "600 12px"));
    return [
      isPast(link) ? `${portsOf(link)} · ${ago(isTemplate ? 3600 : link.ago)}` : `✕ ${portsOf(link)}`,
      `${link.state} by policy`,
      isTemplate ? policy + by : [name(policy), by],
    ];
  }
  if (link.ports.length === 1) return [link.ports[0].port, amount(link)];
  if (link.ports.length > PORTS_MAX) return [portsOf(link), amount(link)];
  return link.ports.map((port) => `${port.port} · ${amount(port)}`);
}

function labelSize(link, isDense) {
  if (isDense && link.state === "allowed") return { width: 0, height: 0 };
  const lines = labelLines(link, true);
  return {
    width: Math.min(Math.max(...lines.map((text) => widthOf(text, "600 12px"))) + 18, LABEL_WIDTH_MAX),
    height: lines.length * LINE_HEIGHT + 8,
  };
}

const spoken = (link) =>
  `${link.from.name} to ${link.to.name}, ${portsOf(link)}: ` +
  (link.state === "allowed"
    ? traffic(link)
    : isDenied(link.state)
      ? `${link.state} by ${link.policies.join(", ")}${isPast(link) ? `, ${ago(link.ago)}` : ""}`
      : "no answer");

const innerText = (link) =>
  link.state === "allowed"
    ? `inside: ${traffic(link)}`
    : isPast(link)
      ? `${link.state} inside, earlier`
      : `${isDenied(link.state) ? `✕ ${link.state}` : "no answer"} inside`;

function curve(scope, link, { curve, arrow }, classes) {
  const width = link.state === "allowed" ? 1.2 + Math.min(Math.max(Math.log10(link.rate || 1) - 2.5, 0), 5) * 0.5 : 2;
  return h(
    "g",
    { key: link.key, class: classes, "data-href": scope.toLink(link) },
    h("path.reach", { d: curve }),
    h("path.line", { d: curve, "stroke-width": width.toFixed(1) }),
    h("path.arrow", { d: arrow }),
  );
}

function legend(scope, lines = []) {
  const texts = {
    allowed: "from client to server; thicker is busier",
    unanswered: "no answer",
    denied: "denied by a network policy",
    past: "denied earlier",
  };
  const states = Object.keys(texts).filter((state) => lines.some((link) => stateClass(link) === state));
  return h(
    "p.legend",
    { key: "legend" },
    states.map((state) => h("span", { key: state }, h("i.sample", { class: [state] }), texts[state])),
    scope.hasRoutine &&
      h(
        "a",
        { key: "routine", href: scope.toRoutine() },
        scope.values.routine ? "Hide" : "Show",
        scope.mesh.is_kubernetes ? " DNS and probes" : " DNS",
      ),
  );
}

// ---- without connections ----

function withoutLinks(scope, others) {
  const { mesh } = scope;
  const groups = scope.group?.kind === "route" ? [scope.group] : others;
  const step = (text, command) => [h("p", null, text), h("pre", null, command)];
  const unknown = scope.hosts().filter((host) => host.unlisted > 0 || (host.isLost && !host.pods.length));
  if (!groups.length && unknown.length > 0 && !scope.group) {
    const [reported] = podCounts([], unknown);
    const hosts = some(unknown, 3, (host) => name(host.name));
    return h(
      "div.empty",
      null,
      h("h3", null, "What runs here is unknown"),
      h("p", null, "No answer from ", hosts, reported && `, with ${reported}`, "."),
    );
  }
  if (scope.hosts().every((host) => !host.is_asked) && !mesh.seen_from)
    return h(
      "div.empty",
      null,
      h("h3", null, "No connections are known here"),
      h("p", null, "No agent of this part of the mesh has answered."),
    );
  if (mesh.pods.length === 0 && scope.group?.kind !== "route") {
    const pod = mesh.is_kubernetes
      ? step("Pods appear here as soon as they run:", "kubectl create deployment web --image=nginx")
      : step(
          "Start a container in the mesh, or attach one that runs:",
          "docker run -d --network weavemesh --name web nginx\nweavemesh attach CONTAINER",
        );
    const [host, ...more] = mesh.hosts;
    const join =
      !more.length &&
      !mesh.is_kubernetes &&
      step("To add a host, copy /etc/weavemesh/secret to it, and run there:", ["weavemesh up ", name(host.name)]);
    return h("div.empty", null, h("h3", null, "Nothing runs in the mesh yet"), pod, join);
  }
  const hint = mesh.seen_from ? sentenceOfOneHost(mesh) : "They appear here some seconds after they begin.";
  return h(
    "div.empty.wide",
    null,
    h("h3", null, groups.length ? "No connections seen yet" : "Nothing runs here"),
    groups.length > 0 && h("p", null, hint),
    h(
      "div.boxes",
      null,
      groups.slice(0, IDLE_MAX).map((group) => box(scope, group, [])),
    ),
  );
}

export function sentenceOfOneHost(mesh) {
  const command = mesh.is_kubernetes ? "kubectl weavemesh ui" : "weavemesh ui --on all";
  return [
    "Only the connections of ",
    name(mesh.hostById.get(mesh.seen_from).name),
    " are seen. For all hosts: ",
    h("code", null, command),
  ];
}
