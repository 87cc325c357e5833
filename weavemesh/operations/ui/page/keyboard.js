// Keyboard navigation. Each element of class `arrows` has a single tab stop, and the arrow keys move between its links.

const DIRECTIONS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

const linksIn = (area) => [...area.querySelectorAll("a, button")];

// Give each `arrows` element exactly one tab stop. Call this after every change to the page or the focus.
export function setTabStops() {
  for (const area of document.querySelectorAll(".arrows")) {
    const links = linksIn(area);
    if (links.includes(document.activeElement)) area.stop = document.activeElement;
    const stop = links.includes(area.stop) ? area.stop : links[0];
    for (const link of links) if (link.tabIndex !== (link === stop ? 0 : -1)) link.tabIndex = link === stop ? 0 : -1;
  }
}

// Move the focus to the previous or next of `items`, however they are laid out in sections and columns.
export function moveInList(event, items) {
  const step = DIRECTIONS[event.key]?.[1];
  if (!step || event.altKey || event.metaKey) return;
  items[items.indexOf(event.target) + step]?.focus();
  event.preventDefault();
}

// Move the focus to the nearest link in the direction of the pressed arrow key.
export function moveFocus(event) {
  const [direction, area] = [DIRECTIONS[event.key], event.target.closest(".arrows")];
  if (!direction || !area || event.altKey || event.metaKey) return;
  const from = event.target.getBoundingClientRect();
  const distance = (link) => {
    const to = link.getBoundingClientRect();
    const gaps = [
      Math.max(to.left - from.right, from.left - to.right, 0),
      Math.max(to.top - from.bottom, from.top - to.bottom, 0),
    ];
    const steps = [
      (to.left + to.right - from.left - from.right) / 2,
      (to.top + to.bottom - from.top - from.bottom) / 2,
    ];
    const [along, across] = direction[0] ? [0, 1] : [1, 0];
    const isAhead = steps[along] * direction[along] > (along ? from.height : from.width) / 4;
    return isAhead ? gaps[along] + 3 * gaps[across] + Math.abs(steps[across]) / 4 : Infinity;
  };
  const [[nearest, link] = []] = linksIn(area)
    .map((other) => [distance(other), other])
    .sort(([one], [other]) => one - other);
  // If there is no link in that direction, the key scrolls the page as usual.
  if (nearest < Infinity) (link.focus(), event.preventDefault());
}
