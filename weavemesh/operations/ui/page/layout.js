// Lays out a directed graph in layers, so that its edges point in one direction (Sugiyama's method). This module does
// not access the DOM.
//
// Boxes occupy the even layers. An edge has a point in each layer that it crosses, and the last point carries its
// label. `along` is the axis in the direction of the edges, and `across` is the perpendicular axis.

const SWEEPS = 8;
// Margin around the graph. All lengths are in pixels.
const MARGIN = 24;
// Minimum scale at which text is still legible. A graph that would need a smaller scale scrolls instead.
const SCALE_MIN = 0.72;
const SCALE_FITTING = 0.8;
const SCALE_MAX = 1.5;
const ARROW = 9;

// Assign the boxes and edges to layers. `boxes` is [{key, width, height}]. `edges` is [{key, from, to, width, height}],
// most important first, where the size is that of the label. Edges that would require more than `ranksMax` layers of
// boxes are omitted.
export function layers(boxes, edges, ranksMax) {
  const placed = [];
  for (const edge of edges) {
    const forms = [
      { edge, first: edge.from, last: edge.to },
      { edge, first: edge.to, last: edge.from },
    ];
    const form = forms.find((candidate) => depth(ranksOf(boxes, [...placed, candidate])) <= ranksMax);
    if (form) placed.push(form);
  }
  const ranks = ranksOf(boxes, placed);
  // Move each box that has only outgoing edges to the layer just before its nearest target.
  for (const { key } of boxes) {
    const next = placed.filter(({ first }) => first === key).map(({ last }) => ranks.get(last));
    if (next.length && ranks.get(key) === 0) ranks.set(key, Math.min(...next) - 1);
  }
  const all = [];
  const add = (layer, item) => ((all[layer] ??= []).push({ ...item, before: [], after: [] }), all[layer].at(-1));
  const items = new Map(boxes.map((box) => [box.key, add(2 * ranks.get(box.key), { ...box, isBox: true })]));
  const chains = placed
    .toSorted((one, other) => (one.edge.key < other.edge.key ? -1 : 1))
    .map(({ edge, first, last }) => {
      const chain = [items.get(first)];
      for (let layer = 2 * ranks.get(first) + 1; layer < 2 * ranks.get(last); layer++) {
        chain.push(add(layer, layer === 2 * ranks.get(last) - 1 ? edge : { width: 0, height: 0 }));
      }
      chain.push(items.get(last));
      chain.slice(1).forEach((item, at) => (chain[at].after.push(item), item.before.push(chain[at])));
      return { edge, chain, isReversed: first !== edge.from };
    });
  return { layers: untangled(all.filter(Boolean)), chains };
}

// Return the length of the longest path to each box, or null if the edges form a cycle.
function ranksOf(boxes, edges) {
  const ranks = new Map(boxes.map(({ key }) => [key, 0]));
  for (let round = 0; round <= boxes.length; round++) {
    const short = edges.filter(({ first, last }) => ranks.get(last) <= ranks.get(first));
    if (!short.length) return ranks;
    for (const { first, last } of short) ranks.set(last, Math.max(ranks.get(last), ranks.get(first) + 1));
  }
  return null;
}

const depth = (ranks) => (ranks ? Math.max(...ranks.values()) + 1 : NaN);
const total = (numbers) => numbers.reduce((sum, number) => sum + number, 0);
const mean = (numbers, otherwise) => (numbers.length ? total(numbers) / numbers.length : otherwise);
const clamp = (number, least, most) => Math.max(least, Math.min(number, most));

// Sort each layer by the mean position of its items' neighbours, and return the order with the fewest crossings.
function untangled(all) {
  const number = (layer) => layer.forEach((item, at) => (item.at = (at + 0.5) / layer.length));
  const crossings = (layer) => {
    const lines = layer.flatMap((item) => item.after.map((next) => [item.at, next.at]));
    return total(lines.map(([start, end]) => lines.filter((other) => other[0] > start && other[1] < end).length));
  };
  all.forEach(number);
  let best = { crossings: Infinity };
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    const [near, far] = sweep % 2 ? ["after", "before"] : ["before", "after"];
    for (const layer of sweep % 2 ? all.toReversed() : all) {
      const middle = (item, side) =>
        mean(
          item[side].map((other) => other.at),
          item.at,
        );
      layer.sort((one, other) => middle(one, near) - middle(other, near) || middle(one, far) - middle(other, far));
      number(layer);
    }
    const now = total(all.map(crossings));
    if (now < best.crossings) best = { crossings: now, layers: all.map((layer) => [...layer]) };
  }
  return best.layers;
}

// Position the graph in an area of the given size, left to right or top to bottom, whichever allows a larger scale.
export function place(graph, room) {
  const [right, down] = [
    ["width", "height"],
    ["height", "width"],
  ].map(([along, across]) => {
    const least = positions(graph.layers, along, across, { along: 26, across: 16 });
    return { along, across, least, scale: Math.min(room[along] / least.along, room[across] / least.across) };
  });
  // If neither direction fits, prefer scrolling down to scrolling sideways.
  const isUpright = Math.max(right.scale, down.scale) < SCALE_MIN && down.least.across < right.least.along;
  const chosen = !isUpright && (right.scale >= 1 || right.scale * 1.1 >= down.scale) ? right : down;
  const { along, across, least } = chosen;
  // Use only half of the spare space to enlarge the boxes, and the rest to widen the gaps between them.
  const scale = clamp(Math.min(chosen.scale, Math.sqrt(chosen.scale)), SCALE_MIN, SCALE_MAX);
  const free = (room[along] / scale - least.along) / Math.max(graph.layers.length - 1, 1);
  const gaps = { along: clamp(26 + free, 26, 110), across: 80 };
  while (gaps.across > 16 && positions(graph.layers, along, across, gaps).across * scale > room[across])
    gaps.across -= 4;
  const size = positions(graph.layers, along, across, gaps);
  const point = (first, second) => (along === "width" ? [first, second] : [second, first]);
  const centre = (item) => point(item.along, item.across);
  const [width, height] = point(size.along, size.across);
  return {
    width,
    height,
    scale,
    fits: chosen.scale >= SCALE_FITTING,
    boxes: new Map(
      graph.layers
        .flat()
        .filter(({ isBox }) => isBox)
        .map((item) => [item.key, centre(item)]),
    ),
    edges: new Map(
      graph.chains.map((chain) => [
        chain.edge.key,
        { label: centre(chain.chain.at(-2)), ...line(chain, along, across, point) },
      ]),
    ),
  };
}

// Set the `along` and `across` coordinates of each item, and return the overall size.
function positions(all, along, across, gaps) {
  let end = MARGIN;
  for (const layer of all) {
    const thickness = Math.max(...layer.map((item) => item[along]));
    layer.forEach((item) => Object.assign(item, { along: end + thickness / 2, thickness }));
    end += thickness + gaps.along;
    spread(
      layer,
      layer.map(() => 0),
      across,
      gaps.across,
    );
  }
  for (let sweep = 0; sweep < 4 * SWEEPS; sweep++) {
    for (const layer of sweep % 2 ? all.toReversed() : all) {
      const wanted = layer.map((item) =>
        mean(
          [...item.before, ...item.after].map((other) => other.across),
          item.across,
        ),
      );
      spread(layer, wanted, across, gaps.across);
    }
  }
  // Align each label with a box that has no other edge on that side, so that the edge runs straight.
  for (const layer of all.filter((items) => !items.some(({ isBox }) => isBox))) {
    const straight = (item) => [
      item.before[0].after.length === 1 && item.before[0],
      item.after[0].before.length === 1 && item.after[0],
    ];
    spread(
      layer,
      layer.map((item) => (straight(item).find(Boolean) ?? item).across),
      across,
      gaps.across / 2,
    );
  }
  const items = all.flat();
  const start = Math.min(...items.map((item) => item.across - item[across] / 2)) - MARGIN;
  items.forEach((item) => (item.across -= start));
  return {
    along: end - gaps.along + MARGIN,
    across: Math.max(...items.map((item) => item.across + item[across] / 2)) + MARGIN,
  };
}

// Move the items of a layer as close as possible to their `wanted` positions. Overlapping items move as one block.
function spread(layer, wanted, across, gap) {
  const offsets = [0];
  layer.slice(1).forEach((item, at) => {
    const between =
      item[across] && layer[at][across] ? gap : item[across] || layer[at][across] ? gap / 2 + 4 : gap / 8 + 3;
    offsets.push(offsets[at] + (layer[at][across] + item[across]) / 2 + between);
  });
  const blocks = [];
  wanted.forEach((position, at) => {
    blocks.push([position - offsets[at]]);
    while (blocks.length > 1 && mean(blocks.at(-2)) > mean(blocks.at(-1)))
      blocks.splice(-2, 2, blocks.slice(-2).flat());
  });
  blocks
    .flatMap((block) => block.map(() => mean(block)))
    .forEach((position, at) => (layer[at].across = position + offsets[at]));
}

// Return the SVG paths for an edge's curve and its arrowhead.
function line({ chain, isReversed }, along, across, point) {
  // Edges attach to a box side by side, ordered by the positions of their other ends.
  const side = (box, neighbours, next) => {
    const at = neighbours.toSorted((one, other) => one.across - other.across).indexOf(next);
    return box.across + (at - (neighbours.length - 1) / 2) * Math.min(14, (box[across] - 24) / neighbours.length);
  };
  const [first, last] = [chain[0], chain.at(-1)];
  const points = [
    [first.along + first[along] / 2, side(first, first.after, chain[1])],
    ...chain.slice(1, -1).flatMap((item) => {
      const half = (item[along] || item.thickness) / 2;
      return half === 0
        ? []
        : [
            [item.along - half, item.across],
            [item.along + half, item.across],
          ];
    }),
    [last.along - last[along] / 2, side(last, last.before, chain.at(-2))],
  ];
  if (isReversed) points.reverse();
  const [tip, middle] = points.at(-1);
  const base = tip + (isReversed ? ARROW : -ARROW);
  points.splice(-1, 1, [base, middle]);
  const curves = points.slice(1).map(([end, to], at) => {
    const [start, from] = points[at];
    return `C${point((start + end) / 2, from)} ${point((start + end) / 2, to)} ${point(end, to)}`;
  });
  return {
    curve: `M${point(...points[0])}${curves.join("")}`,
    arrow: `M${point(base, middle - 4.5)}L${point(tip, middle)}L${point(base, middle + 4.5)}z`,
  };
}
