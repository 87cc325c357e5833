// Entry point of the live map. It polls the server for the state of the mesh, and shows the part that the URL selects.

import { h, name, render, sentence } from "./dom.js";
import { graphOf, sentenceOfOneHost } from "./graph.js";
import { moveFocus, setTabStops } from "./keyboard.js";
import { isPast, listedState, meshOf } from "./mesh.js";
import { FAILURES, opened, panelOf, questionOf, resultsOf, troubleOf } from "./panel.js";
import { placesOf, tunnelsOf } from "./places.js";
import { Scope } from "./scope.js";
import { count, podCounts } from "./words.js";

// Interval between two requests to the server.
const PAUSE_MS = 2000;
// Shorter polling interval that applies while some hosts have not responded yet.
const FIRST_PAUSE_MS = 400;

const byId = (id) => document.getElementById(id);
// The current scope, which holds the latest response from the server.
let scope = null;
// The error message of the latest request, or null if it succeeded.
let failure = null;
// The key of the group that is under the pointer or has the focus.
let pointed = null;
let explained = { question: null, sentences: null };
// The size of the area that is available for the graph.
let room = {};

async function ask(path) {
  try {
    const response = await fetch(path);
    const content = await response.json();
    return response.ok
      ? { answer: content }
      : { error: [content.error.sentence, content.error.remedy].filter(Boolean).join("; ") };
  } catch {
    return { error: "`weavemesh ui` has ended; start it again, and open the address that it prints" };
  }
}

function stateOf({ mesh }) {
  const { problems, links } = troubleOf(new Scope(mesh, ""));
  const waiting = mesh.hosts.filter(({ state }) => state === "waiting").length;
  const pill = (kind, text) => h("a.pill", { key: text.replace(/[\d,]/g, ""), href: "#", class: [kind] }, text);
  return [
    h("span.counts", null, [count(mesh.hosts.length, "host"), ...podCounts(mesh.pods)].join(" · ")),
    problems.length > 0 && pill("bad", count(problems.length, "problem")),
    Object.entries(FAILURES).map(([state, { title, tone }]) => {
      const number = links.filter((link) => listedState(link) === state).length;
      return number > 0 && pill(tone, `${number.toLocaleString("en")} ${title.toLowerCase()}`);
    }),
    waiting > 0 && pill("", `asking ${count(waiting, "host")}…`),
    !problems.length && links.every(isPast) && !waiting && pill("good", "All is well"),
  ];
}

function showState() {
  document.body.classList.toggle("stale", failure !== null);
  render(
    byId("state"),
    failure === null ? stateOf(scope) : h("span.pill.bad", null, "Out of date: ", sentence(failure)),
  );
}

// Measure the space available for the graph, and return whether it has changed. The text around the graph depends on
// the layout and takes space from it. To prevent two layouts from alternating, the space only grows when the window
// size or the scope changes.
function measure() {
  const { offsetWidth: width, offsetHeight: height } = byId("graph");
  const key = `${innerWidth} ${innerHeight} ${location.hash}`;
  const isChanged = key !== room.key || width < room.width || height < room.height;
  if (key !== room.key) room = { key, width, height };
  room = { key, width: Math.min(width, room.width), height: Math.min(height, room.height) };
  return isChanged;
}

function show() {
  if (scope === null) return;
  const area = document.activeElement.closest("header, #talk, #where, #panel");
  draw();
  // Restore the focus if the redraw removed the focused link.
  if (area && !area.contains(document.activeElement))
    (area.querySelector("a.inside") ?? area.querySelector("a") ?? byId("path").lastChild).focus({
      preventScroll: true,
    });
}

function draw() {
  const { mesh } = scope;
  const path = scope.path();
  document.title = `${path.at(-1)[0]} – weavemesh`;
  render(
    byId("path"),
    path.map(([text, href], at) =>
      h("a", { key: at, href, "aria-current": at === path.length - 1 && "page" }, name(text)),
    ),
  );
  render(byId("places"), placesOf(scope, pointed));
  render(byId("where-note"), tunnelsOf(mesh));
  measure();
  const { graph, below, note, links } = graphOf(scope, room, pointed);
  render(byId("graph"), graph);
  render(byId("below"), below);
  render(
    byId("talk-note"),
    note || (mesh.seen_from && mesh.hosts.length > 1 && links.length > 0 && sentenceOfOneHost(mesh)),
  );
  explain();
  const text = byId("search").value.trim();
  render(byId("panel"), text ? resultsOf(scope, text) : panelOf(scope, links, explained.sentences));
  setTabStops();
  if (measure()) draw();
}

// Fetch the explanation for the current selection. It is expensive for the agent, so it is requested only once.
async function explain() {
  const question = questionOf(scope);
  if (question === explained.question) return;
  const asked = (explained = { question, sentences: null });
  if (question === null) return;
  const { answer, error } = await ask(question);
  asked.sentences = answer ?? [error];
  show();
}

async function update() {
  const { answer, error } = await ask("view");
  failure = error ?? null;
  const isWaiting = answer?.hosts.some(({ state }) => state === "waiting");
  setTimeout(updateIfVisible, isWaiting ? FIRST_PAUSE_MS : PAUSE_MS);
  if (answer) scope = new Scope(meshOf(answer), location.hash);
  showState();
  show();
}

// Poll the server, or wait until the page becomes visible, so that a hidden page causes no load on the agents.
function updateIfVisible() {
  if (document.hidden) document.addEventListener("visibilitychange", updateIfVisible, { once: true });
  else update();
}

function navigate() {
  if (scope === null) return;
  [scope, pointed, byId("search").value] = [new Scope(scope.mesh, location.hash), null, ""];
  opened.clear();
  show();
  byId("panel").scrollTop = 0;
  // In a narrow window, the part of the page that changed may be scrolled out of view.
  if (scope.selected.length) byId("panel").querySelector(".top").scrollIntoView({ block: "center" });
  else scrollTo(0, 0);
}

function point(event) {
  const isMeant = event.type === "pointerover" || event.target.matches(":focus-visible");
  const key = (isMeant && event.target.closest("[data-group]")?.dataset.group) || null;
  if (key !== pointed) ((pointed = key), show());
}

function press(event) {
  const search = byId("search");
  if (event.key === "Escape" && search.value) ((search.value = ""), show());
  else if (event.key === "Escape" && scope?.up()) location.hash = scope.up();
  else if (event.key === "/" && event.target !== search) (search.focus(), event.preventDefault());
  else if (event.target === search && event.key === "Enter") byId("panel").querySelector("a")?.click();
  else if (event.target === search && event.key === "ArrowDown")
    (byId("panel").querySelector("a")?.focus(), event.preventDefault());
  else moveFocus(event);
}

function click({ target }) {
  const [href, list] = [target.closest("[data-href]")?.dataset.href, target.dataset.list];
  if (href) location.hash = href;
  if (list && !opened.delete(list)) opened.add(list);
  if (target.closest("#panel a")) byId("search").value = "";
  if (list || target.closest("#panel a")?.hash === location.hash) show();
}

addEventListener("hashchange", navigate);
addEventListener("keydown", press);
addEventListener("click", click);
addEventListener("pointerover", point);
addEventListener("focusin", (event) => (point(event), setTabStops()));
byId("search").addEventListener("input", show);
addEventListener("resize", show);
update();
