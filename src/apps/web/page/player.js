// The player: which scene and which step the page shows, and the buttons and keys that change it.

const $ = id => document.getElementById(id);
const scenes = readScenes($("run").textContent);
const COLOURS = 4, SLOTS_MIN = 4, SLOTS_MAX = 14;

let scene, index, slots, lines, timer, ballots = [];
// The live view puts buttons beside the nodes, and follows what they do.
let buttonsOf, onVisit = () => {};

/** A ballot has one colour in a whole scene. */
const colour = ballot => ballot ? `b${Math.max(0, ballots.indexOf(ballot)) % COLOURS}` : "";

function openScene() {
  const at = Math.max(0, scenes.findIndex(({ name }) => `#${name}` === location.hash));
  scene = scenes[at];
  ballots = [];
  $("title").textContent = scene.title;
  $("steps").replaceChildren();
  countSteps();
  for (const link of $("scenes").querySelectorAll("a")) {
    if (link.hash === `#${scene.name}`) link.ariaCurrent = "page";
    else link.removeAttribute("aria-current");
  }
  turnTo($("previous"), scenes[at - 1], title => `← ${title}`);
  turnTo($("next"), scenes[at + 1], title => `Next: ${title} →`);
  toggleContents(false);
  stop();
  show(0);
}

/** Takes all steps of the scene into account. The live view adds some while it is open. */
function countSteps() {
  const { steps } = scene, isTimed = steps.some(step => step.at !== null);
  slots = slotsOf(steps) + (isTimed ? 2 : 0);
  lines = linesOf(steps);
  ballots = [...new Set([...ballots, ...ballotsOf(steps)])];
  document.body.classList.toggle("timed", isTimed);
  $("track").max = steps.length - 1;
  $("steps").append(...steps.slice($("steps").children.length).map(step => {
    const item = make("li", {}, ...textOf(step));
    item.addEventListener("click", () => visit([...$("steps").children].indexOf(item)));
    return item;
  }));
}

function turnTo(link, other, text) {
  link.hidden = !other;
  link.href = `#${other?.name}`;
  link.textContent = other ? text(other.title) : "";
}

function textOf({ at, note, text }) {
  const paragraphs = [];
  if (at !== null) paragraphs.push(make("time", { textContent: `${(at / 1e6).toFixed(4)} s` }));
  if (note) paragraphs.push(make("p", { className: "note", textContent: note }));
  if (text) paragraphs.push(make("p", { textContent: text }));
  return paragraphs;
}

function show(number) {
  index = Math.max(0, Math.min(number, scene.steps.length - 1));
  const cluster = clusterAt(scene.steps, index), step = scene.steps[index];
  drawGrid($("grid"), cluster, slotsToShow(cluster), colour, buttonsOf);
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

/** All slots of a short scene; of a long one those that were written last. */
function slotsToShow(cluster) {
  // Cells without values are narrow, and as many as fit are enough.
  const isTimed = document.body.classList.contains("timed"), who = $("grid").querySelector("thead td");
  const fitting = Math.floor(($("grid").parentElement.clientWidth - (who?.offsetWidth ?? 0) - 12) / 56);
  const most = isTimed ? Math.max(SLOTS_MIN, Math.min(SLOTS_MAX, fitting)) : SLOTS_MAX;
  const count = Math.min(Math.max(slots, SLOTS_MIN), most);
  const last = Math.max(0, ...cluster.nodes.flatMap(node => [...node.disk.cells.keys()]));
  const first = Math.max(0, Math.min(last + 3, Math.max(slots, SLOTS_MIN)) - count);
  return Array.from({ length: count }, (_, at) => first + at);
}

const readingTime = ({ note, text }) => 700 + 45 * (note.length + text.length);

/** Shows step after step. Each stays for as long as its words take to read. */
function play() {
  if (index === scene.steps.length - 1) show(0);
  const next = () => {
    timer = setTimeout(() => {
      show(index + 1);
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

function visit(number) {
  stop();
  show(number);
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
  $("predict").textContent = `${isHidden ? "Show" : "Hide"} the coming steps`;
  show(index);
}

const KEYS = {
  ArrowLeft: () => go(-1),
  ArrowRight: () => go(1),
  Home: () => go(-Infinity),
  End: () => go(Infinity),
  h: togglePredicting,
  " ": () => timer ? stop() : play(),
};

document.addEventListener("keydown", event => {
  // Buttons and the slider have keys of their own.
  const isOwn = event.key === " " ? event.target.matches("button") : event.target === $("track");
  if (isOwn || event.altKey || event.ctrlKey || event.metaKey || !(event.key in KEYS)) return;
  event.preventDefault();
  KEYS[event.key]();
});
$("back").addEventListener("click", () => go(-1));
$("on").addEventListener("click", () => go(1));
$("play").addEventListener("click", () => KEYS[" "]());
$("track").addEventListener("input", () => go(Number($("track").value) - index));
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
