// Entry point of the live map. It polls the server for the state of the mesh, and shows the part that the URL selects.

import { ask, LATE_MS, NO_ANSWER, Question, since } from "./ask.js";
import { h, name, render, sentence } from "./dom.js";
import { graphOf, sentenceOfOneHost } from "./graph.js";
import { moveFocus, moveInList, setTabStops } from "./keyboard.js";
import { isPast, listedState, meshOf } from "./mesh.js";
import { FAILURES, opened, panelOf, questionOf, troubleOf } from "./panel.js";
import { placesOf, tunnelsOf } from "./places.js";
import { Scope } from "./scope.js";
import { isSettled, resultsOf } from "./search.js";
import { count, podCounts, shortened } from "./words.js";

// Interval between two requests to the server.
const PAUSE_MS = 2000;
// Shorter polling interval that applies while some hosts have not responded yet.
const FIRST_PAUSE_MS = 400;
// Time without a keystroke after which the server is asked to search.
const TYPING_MS = 120;
// Age from which the page says how old its data is.
const AGED_S = 20;

const byId = (id) => document.getElementById(id);
// The current scope, which holds the latest response from the server.
let scope = null;
// The error message of the latest request, or null if it succeeded.
let failure = null;
// The key of the group that is under the pointer or has the focus.
let pointed = null;
// The time at which the latest response arrived.
let updatedAt = Date.now();
// The links of the graph.
let links = [];
// True if Enter was pressed in the search field before the server had replied.
let isEntered = false;
const [details, matches] = [new Question(() => show(drawPanel)), new Question(showResults, TYPING_MS)];
// The size of the area that is available for the graph.
let room = {};

function stateOf({ mesh }) {
  const { problems, links: failing } = troubleOf(new Scope(mesh, ""));
  const waiting = mesh.hosts.filter(({ state }) => state === "waiting").length;
  const pill = (kind, text) => h("a.pill", { key: text.replace(/[\d,]/g, ""), href: "#", class: [kind] }, text);
  return [
    h("span.counts", null, [count(mesh.hosts.length, "host"), ...podCounts(mesh.pods, mesh.hosts)].join(" · ")),
    mesh.age_s >= AGED_S && h("span", null, `up to ${Math.ceil(mesh.age_s / 10) * 10} s old`),
    problems.length > 0 && pill("bad", count(problems.length, "problem")),
    Object.entries(FAILURES).map(([state, { title, tone }]) => {
      const number = failing.filter((link) => listedState(link) === state).length;
      return number > 0 && pill(tone, `${number.toLocaleString("en")} ${title.toLowerCase()}`);
    }),
    waiting > 0 && pill("", `asking ${count(waiting, "host")}…`),
    !problems.length && failing.every(isPast) && !waiting && pill("good", "All is well"),
  ];
}

// The data is live only while responses keep arriving, whatever the reason why they might not.
const isStale = () => failure !== null || since(updatedAt) > PAUSE_MS + LATE_MS;

function showState() {
  document.body.classList.toggle("stale", isStale());
  const time = new Date(updatedAt).toLocaleString([], { weekday: "short", hour: "numeric", minute: "numeric" });
  const warning = [scope ? `Out of date since ${time}: ` : "No data: ", sentence(failure ?? NO_ANSWER)];
  render(byId("state"), isStale() ? h("span.pill.bad", null, warning) : stateOf(scope));
  showTitle();
}

function showTitle() {
  document.title = [isStale() && "Out of date", scope?.path().at(-1)[0], "weavemesh"].filter(Boolean).join(" – ");
}

function expire() {
  if (isStale() && !document.body.classList.contains("stale")) showState();
  details.refresh();
  matches.refresh();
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

function show(redraw = draw) {
  if (scope === null) return;
  const area = document.activeElement.closest("header, #talk, #where, #panel");
  redraw();
  // Restore the focus if the redraw removed the focused link.
  if (area && !area.contains(document.activeElement))
    (area.querySelector("a.inside") ?? area.querySelector("a") ?? byId("path").lastChild).focus({
      preventScroll: true,
    });
}

function draw() {
  const { mesh } = scope;
  const path = scope.path();
  showTitle();
  render(
    byId("path"),
    path.map(([text, href], at) =>
      h("a", { key: at, href, "aria-current": at === path.length - 1 && "page" }, name(shortened(text, 32))),
    ),
  );
  render(byId("places"), placesOf(scope, pointed));
  render(byId("where-note"), tunnelsOf(mesh));
  measure();
  const { graph, below, note, ...drawn } = graphOf(scope, room, pointed);
  links = drawn.links;
  render(byId("graph"), graph);
  render(byId("below"), below);
  render(
    byId("talk-note"),
    note || (mesh.seen_from && mesh.hosts.length > 1 && links.length > 0 && sentenceOfOneHost(mesh)),
  );
  drawPanel();
  if (measure()) draw();
}

const searched = () => byId("search").value.trim();
const searchReply = () => matches.replyTo(searched() ? `search?${new URLSearchParams({ text: searched() })}` : null);

function drawPanel() {
  const [found, told] = [searchReply(), details.replyTo(searched() ? null : questionOf(scope))];
  render(byId("panel"), searched() ? resultsOf(scope, searched(), found) : panelOf(scope, links, told));
  setTabStops();
}

// Redraw only the panel, and open the first result if Enter was pressed and that result is certain.
function showResults() {
  show(drawPanel);
  if (!isEntered || scope === null || (searched() && !searchReply() && !isSettled(scope.mesh, searched()))) return;
  isEntered = false;
  if (searched()) byId("panel").querySelector("a")?.click();
}

async function update() {
  const { answer, error } = await ask("view");
  failure = error ?? null;
  const isWaiting = answer?.hosts.some(({ state }) => state === "waiting");
  setTimeout(updateIfVisible, isWaiting ? FIRST_PAUSE_MS : PAUSE_MS);
  if (answer) [scope, updatedAt] = [new Scope(meshOf(answer), location.hash), Date.now()];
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
  else if (event.target === search && event.key === "Enter") ((isEntered = true), showResults());
  else if (event.target === search && event.key === "ArrowDown")
    (byId("panel").querySelector("a")?.focus(), event.preventDefault());
  else if (searched() && event.target.closest("#panel"))
    moveInList(event, [search, ...byId("panel").querySelectorAll("a, button")]);
  else moveFocus(event);
}

function click({ target }) {
  const [href, list] = [target.closest("[data-href]")?.dataset.href, target.dataset.list];
  if (href) location.hash = href;
  if (list) {
    const last = target.previousElementSibling;
    opened.set(list, Number(target.dataset.rows));
    show();
    if (last.isConnected) (last.nextElementSibling ?? last).focus({ preventScroll: true });
  }
  const link = target.closest("#panel a[href]");
  // If the field kept the focus, it would take the next `/` as text.
  if (link) ((byId("search").value = ""), byId("search").blur());
  if (link?.hash === location.hash) show();
}

addEventListener("hashchange", navigate);
addEventListener("keydown", press);
addEventListener("click", click);
addEventListener("pointerover", point);
addEventListener("focusin", (event) => (point(event), setTabStops()));
byId("search").addEventListener("input", () => ((isEntered = false), opened.clear(), showResults()));
addEventListener("resize", () => show());
for (const type of ["visibilitychange", "resume"]) document.addEventListener(type, expire);
setInterval(expire, 1000);
update();
