// The player: which scene and which step the page shows, and the buttons and keys that change it.

const $ = id => document.getElementById(id);
const scenes = readScenes($("run").textContent);
const COLOURS = 4, SLOTS_MIN = 4, SLOTS_MAX = 14;
/** The number of cells with texts that fit a phone. */
const PHONE_SLOTS = 3;
/** With more nodes, the rows are low, so that a laptop shows the disks and the arrows together. */
const ROOMY_NODES_MAX = 5;
/** Browsers refuse to change the address more often. */
const ADDRESS_INTERVAL_MS = 350;

let scene, index, slots, lines, timer, addressTimer, ballots = [];
/** The slot that the reader has asked to see, and the step at which. */
let wanted = {};
/** Describes the columns for which the grid was last scrolled. */
let scrolledFor;
// The live view puts buttons beside the nodes, and follows what they do.
let buttonsOf, onVisit = keepAddress;

/** A ballot has one colour in a whole scene. */
const colour = ballot => ballot ? `b${Math.max(0, ballots.indexOf(ballot)) % COLOURS}` : "";

/** The last address that the page has opened or written. */
let shownHash = location.hash;

/** Opens the scene and the step that the address names: `#SCENE` or `#SCENE/STEP`. */
function openScene() {
  shownHash = location.hash;
  const [sceneName, number] = location.hash.slice(1).split("/");
  const at = Math.max(0, scenes.findIndex(({ name }) => name === sceneName));
  scene = scenes[at];
  ballots = [];
  $("title").textContent = scene.title;
  $("steps").replaceChildren();
  countSteps();
  openExtras();
  for (const link of $("scenes").querySelectorAll("a")) {
    if (link.hash === `#${scene.name}`) link.ariaCurrent = "page";
    else link.removeAttribute("aria-current");
  }
  turnTo($("previous"), scenes[at - 1], title => `← ${title}`);
  turnTo($("next"), scenes[at + 1], title => `Next: ${title} →`);
  toggleContents(false);
  stop();
  const first = Number.parseInt(number) - 1 || 0;
  show(first);
  if (first > 0) revealStep();
}

/** Writes the step into the address, so that a link or a reload leads to it. */
function keepAddress() {
  const address = `#${scene.name}${index ? `/${index + 1}` : ""}`;
  // `hashchange` arrives some time after a navigation, which must not be undone meanwhile.
  const isNavigating = location.hash !== shownHash;
  if (addressTimer || isNavigating || location.hash === address) return;
  history.replaceState(null, "", address);
  shownHash = location.hash;
  addressTimer = setTimeout(() => {
    addressTimer = undefined;
    keepAddress();
  }, ADDRESS_INTERVAL_MS);
}

/** Shows the parts that only some scenes have: the overview of a real run, or the correct run. */
function openExtras() {
  const { overview, outcome, failure, correct, steps } = scene;
  document.body.classList.toggle("paired", Boolean(correct));
  document.body.classList.toggle("explained", Boolean(overview));
  $("correct").hidden = $("broken-title").hidden = $("which-run").hidden = !correct;
  const findings = [...failure ? [{ text: failure, is_bad: true }] : [], ...outcome];
  $("outcome").replaceChildren(...findings.map(({ text, is_bad }) => make("li", { className: is_bad ? "bad" : "", textContent: text })));
  $("outcome").hidden = !findings.length;
  $("overview").hidden = !overview;
  if (!overview) return;
  // A folded step has the number of the first step that it stands for.
  const indexOf = t => steps.findLastIndex(step => step.t <= t);
  const link = (textContent, t, slot) => t >= steps[0].t
    ? make("button", { type: "button", className: "link", textContent, title: "Go to this step", onclick: () => visit(indexOf(t), slot) })
    : textContent;
  drawOverview($("terms"), $("slots"), overview, colour, link);
  $("cut").hidden = steps[0].t <= 1 && !overview.is_cut;
}

/** Takes all steps of the scene into account. The live view adds some while it is open. */
function countSteps() {
  const { steps } = scene, isTimed = steps.some(step => step.at !== null);
  const both = [...steps, ...scene.correct ?? []];
  slots = slotsOf(both) + (isTimed && !scene.overview ? 2 : 0);
  lines = linesOf(steps);
  ballots = [...new Set([...ballots, ...ballotsOf(both)])];
  document.body.classList.toggle("timed", isTimed);
  $("track").max = steps.length - 1;
  $("steps").append(...steps.slice($("steps").children.length).map(itemOf));
}

/** A step's entry in the list of events. */
function itemOf(step) {
  const isDeath = scene.overview && step.moments.some(moment => "killed" in moment);
  const isFold = scene.overview && step.brief;
  const item = make("li", { className: isDeath ? "death" : isFold ? "fold" : "" }, ...textOf(step));
  item.addEventListener("click", () => visit([...$("steps").children].indexOf(item)));
  return item;
}

/** Adds the list of the latest faults, elections and recoveries, which only a live run has. */
function openKeyEvents() {
  $("key-events").hidden = false;
  document.body.classList.add("keyed");
  // A narrow page has no side column.
  const place = () => (narrow.matches ? $("diagram").parentElement : $("what")).before($("key-events"));
  narrow.addEventListener("change", place);
  place();
  // The steps scroll by themselves, so that the key events stay in view.
  $("what").textContent = "All events";
  $("steps").tabIndex = 0;
  $("steps").parentElement.removeAttribute("tabindex");
  $("key-list").addEventListener("click", ({ target, detail }) => {
    if (!target.matches("button")) return;
    visit(scene.steps.findIndex(({ t }) => t >= Number(target.value)));
    if (detail > 0) target.blur();
  });
  drawKeyEvents();
  // The list of steps has only now become scrollable.
  show(index);
}

function drawKeyEvents() {
  // An event arrives shortly before its step.
  const shown = scene.key_events.filter(({ t }) => t <= (scene.recording ?? scene.steps).at(-1)?.t);
  updateChildren($("key-list"), shown.map(({ t, kind, text }) =>
    make("li", {}, make("button", { type: "button", className: kind, textContent: text, value: t, title: "Go to this step" }))));
}

function turnTo(link, other, text) {
  link.hidden = !other;
  link.href = `#${other?.name}`;
  link.textContent = other ? text(other.title) : "";
}

function textOf({ t, at, note, text }) {
  const paragraphs = [];
  if (at !== null) paragraphs.push(make("time", { textContent: `${(at / 1e6).toFixed(4)} s` }));
  if (note) paragraphs.push(make("p", { className: scene.commands.includes(t) ? "note command" : "note", textContent: note }));
  if (text) paragraphs.push(make("p", { textContent: text }));
  if (t === scene.disagreement?.t) paragraphs.push(make("p", { className: "disagreement", textContent: scene.disagreement.sentence }));
  return paragraphs;
}

function show(number) {
  index = Math.max(0, Math.min(number, scene.steps.length - 1));
  const cluster = clusterAt(scene.steps, index), step = scene.steps[index];
  document.body.classList.toggle("crowded", cluster.nodes.length > ROOMY_NODES_MAX);
  if (wanted.step !== step) wanted = {};
  const { shown, focus, end } = slotsToShow(cluster), isLost = step.t >= scene.disagreement?.t;
  drawGrid($("grid"), cluster, shown, colour, { buttons: buttonsOf, violation: slot => violationOf(scene, slot, step.t) });
  drawWindow(shown, focus, end);
  $("verdict").hidden = !isLost;
  $("verdict").textContent = isLost ? scene.disagreement.sentence : "";
  if (scene.correct) {
    const beside = counterpart(scene, index);
    drawGrid($("correct-grid"), clusterAt(scene.correct, beside), shown, colour);
    $("correct-text").textContent = scene.correct[beside].text;
  }
  $("broken-text").textContent = scene.correct ? step.text : "";
  drawDiagram($("diagram"), scene.steps, lines, index, cluster.nodes.length, colour);
  $("caption").replaceChildren(...textOf(step));
  $("track").value = index;
  $("track").ariaValueText = `Step ${index + 1} of ${scene.steps.length}`;
  $("count").textContent = `${index + 1} of ${scene.steps.length}`;
  [...$("steps").children].forEach((item, at) => {
    if (at === index) item.setAttribute("aria-current", "step");
    else item.removeAttribute("aria-current");
  });
  $("steps").children[index].scrollIntoView({ block: "center" });
}

/**
 * Returns the slots to show, the one among them that matters most, and the end of all slots. A long
 * scene shows the slots that were written last, unless the step or the reader needs an earlier one.
 */
function slotsToShow(cluster) {
  const range = (first, length) => Array.from({ length }, (_, at) => first + at);
  if (scene.correct) return { shown: range(0, Math.min(slots, SLOTS_MAX)), focus: 0, end: 0 };
  // A real run has many slots, and as many as fit are enough. Cells with texts are wide.
  const textWidth = document.body.matches(".crowded") ? 168 : 120;
  const width = scene.overview ? textWidth : 56, spare = scene.overview ? 0 : 2;
  const isTimed = document.body.classList.contains("timed"), who = $("grid").querySelector("thead td");
  const fitting = Math.floor(($("grid").parentElement.clientWidth - (who?.offsetWidth ?? 170) - 12) / width);
  const most = isTimed ? Math.max(PHONE_SLOTS, Math.min(SLOTS_MAX, fitting)) : SLOTS_MAX;
  const count = Math.min(Math.max(slots, SLOTS_MIN), most);
  const inPlay = slotInPlay(scene.steps, lines, index);
  const end = Math.max(1, inPlay + 1, ...cluster.nodes.map(writtenEnd));
  const focus = wanted.slot ?? (inPlay < 0 ? end - 1 : inPlay);
  const lastPage = Math.max(0, Math.min(end + spare, Math.max(slots, SLOTS_MIN, end)) - count);
  // A step may be about several slots, so the ones before its last are more useful than those after.
  const first = focus < lastPage ? wanted.slot ?? Math.max(0, focus + 1 - count) : Math.max(lastPage, focus + 1 - count);
  return { shown: range(first, count), focus, end };
}

/** Sets the buttons that move the window of slots, and scrolls a narrow grid to the slot `focus`. */
function drawWindow(shown, focus, end) {
  const [first] = shown, count = shown.length;
  Object.assign($("earlier-slots"), { disabled: first === 0, value: Math.max(0, first - count) });
  Object.assign($("later-slots"), { disabled: first + count >= end, value: Math.min(first + count, end - count) });
  // The live view redraws all the time, which must not undo the reader's own scrolling.
  const frame = $("grid").parentElement, columns = [first, focus, frame.clientWidth].join();
  if (columns === scrolledFor) return;
  scrolledFor = columns;
  const column = $("grid").querySelectorAll("thead th")[focus - first];
  frame.scrollLeft = column.offsetLeft + column.offsetWidth + 8 - frame.clientWidth;
}

const readingTime = ({ note, text }) => 700 + 45 * (note.length + text.length);

/** Shows step after step. Each stays for as long as its words take to read. */
function play() {
  if (index === scene.steps.length - 1) show(0);
  revealStep();
  const next = () => {
    timer = setTimeout(() => {
      show(index + 1);
      keepAddress();
      if (index < scene.steps.length - 1) next();
      else stop();
    }, readingTime(scene.steps[index]));
  };
  next();
  $("play").textContent = "Pause";
}

function stop() {
  clearTimeout(timer);
  timer = undefined;
  $("play").textContent = "Play";
}

/** Scrolls past the outcome and the overview, unless the reader has done that. */
function revealStep() {
  const top = element => element.getBoundingClientRect().top;
  const hasOverview = !$("overview").hidden || !$("outcome").hidden;
  const isPast = top($("grid")) < top(document.querySelector("main"));
  if (isPast || !(hasOverview || document.body.matches(".crowded"))) return;
  $("disks").scrollIntoView();
  // If the window is too low for both, the arrows matter more than the first disks.
  if (!narrow.matches) $("diagram").scrollIntoView({ block: "nearest" });
}

/** Shows a step. `slot` is a slot that must be in view there. */
function visit(number, slot) {
  stop();
  wanted = { step: scene.steps[number], slot };
  show(number);
  revealStep();
  onVisit();
}

const go = count => visit(index + count);

function toggleContents(isOpen) {
  $("scenes").classList.toggle("open", isOpen);
  $("contents").ariaExpanded = isOpen;
}

/** Hides or shows the steps after the present one, which a class can then predict. */
function togglePredicting() {
  const isHidden = document.body.classList.toggle("predicting");
  $("predict").textContent = `${isHidden ? "Show" : "Hide"} upcoming steps`;
  show(index);
}

const KEYS = {
  ArrowLeft: () => go(-1),
  ArrowRight: () => go(1),
  PageUp: () => go(-1),
  PageDown: () => go(1),
  Home: () => go(-Infinity),
  End: () => go(Infinity),
  h: togglePredicting,
  " ": () => timer ? stop() : play(),
};

document.addEventListener("keydown", event => {
  // Buttons and the slider have keys of their own. A presenter's remote sends PageUp and PageDown.
  const isOfSlider = event.target === $("track") && !event.key.startsWith("Page");
  const isOwn = event.key === " " ? event.target.matches("button") : isOfSlider;
  const key = event.key.length === 1 ? event.key.toLowerCase() : event.key;
  if (isOwn || event.altKey || event.ctrlKey || event.metaKey || !(key in KEYS)) return;
  event.preventDefault();
  KEYS[key]();
});
$("back").addEventListener("click", () => go(-1));
$("on").addEventListener("click", () => go(1));
$("play").addEventListener("click", () => KEYS[" "]());
$("track").addEventListener("input", () => go(Number($("track").value) - index));
for (const button of $("slot-window").children) {
  button.addEventListener("click", () => {
    stop();
    wanted = { step: scene.steps[index], slot: Number(button.value) };
    show(index);
  });
}
$("predict").addEventListener("click", togglePredicting);
$("contents").addEventListener("click", () => toggleContents(!$("scenes").classList.contains("open")));
window.addEventListener("hashchange", openScene);
window.addEventListener("resize", () => show(index));

// Only a narrow page shows the caption, and a long one scrolls there.
const narrow = matchMedia("(max-width: 66rem)");
narrow.onchange = () => { $("caption").tabIndex = narrow.matches ? 0 : -1; };
narrow.onchange();

let chapter = "", list;
for (const { name, title, chapter: of } of scenes) {
  if (of !== chapter) {
    list = make("ol");
    $("scenes").append(make("h2", { textContent: of }), list);
    chapter = of;
  }
  list.append(make("li", {}, make("a", { href: `#${name}`, textContent: title })));
}
document.body.classList.toggle("single", scenes.length === 1);
drawKey($("key"));
openScene();
if (scene.key_events) openKeyEvents();
