// The live view: steps arrive while the nodes run, and buttons break the nodes.

/** The sentences with which the way of a single line begins and ends. */
const SENT_ONE = "You sent one message.", DECIDED_ONE = "Your message is decided and acknowledged.";

/** The number of steps before and after the present one that the list or the diagram may show. */
const NEARBY_STEPS = 50;

/**
 * The steps that the demo keeps. The page shows this array as `scene.steps`, until the demo drops
 * steps that a frozen view shows. That view then keeps a copy, which no longer changes.
 */
scene.recording = scene.steps;
const showsCopy = () => scene.steps !== scene.recording;

let socket, isFollowing = true;
/** While a single line is played: the time of the next step, or 0 until its first step is here. */
let slowUntil;
/** What the nodes do now, whichever step the page shows. */
let now = { nodes: [], may_press: false, rate: 1, is_lossy: false, news: "", is_bad: false };

function press(what) {
  if (socket.readyState !== WebSocket.OPEN) {
    ask({ text: "That button had no effect, because the page is disconnected from the demo." }, "Close");
    return;
  }
  if (what === "send_one") KEYS.End();
  setSlow(what === "send_one" ? 0 : undefined);
  if (now.may_press) socket.send(JSON.stringify(what));
}

const button = (text, what, properties = {}) =>
  make("button", { type: "button", className: "quiet", textContent: text, value: JSON.stringify(what), ...properties });

buttonsOf = id => {
  const node = now.nodes[id];
  if (!now.may_press || !node) return [];
  const { is_up, is_paused, is_cut } = node, of = text => ({ ariaLabel: `${text} node ${id}` });
  return [make("span", { className: "acts", role: "group", ariaLabel: `Node ${id}`, tabIndex: -1 },
    is_up ? button("Kill", { kill: id }, of("Kill")) : button("Start", { start: id }, of("Start")),
    is_paused ? button("Resume", { resume: id }, of("Resume")) : button("Pause", { pause: id }, { disabled: !is_up, ...of("Pause") }),
    is_cut ? button("Connect", { connect: id }, of("Connect")) : button("Isolate", { cut_off: id }, of("Isolate")),
    button("Wipe", { wipe: id }, of("Wipe the disk of")),
  )];
};

const news = make("p", { id: "news", tabIndex: 0 });
news.setAttribute("role", "status");
const breaks = make("section", { className: "break" });
breaks.setAttribute("aria-labelledby", "break");
const check = make("button", { type: "button", className: "quiet", textContent: "Check the disks", hidden: true });
const dialog = make("dialog");
$("title").after(news);
$("grid").closest("section").after(breaks);
const save = make("a", { href: "run.html", download: "run.html", className: "quiet", textContent: "Save this run as HTML" });
document.querySelector("header").append(save, check);
const swatches = ["b0", "b1", "b2"].map(ballot => make("i", { className: `decided ${ballot}` }));
$("key").append(make("li", {}, ...swatches, "color indicates the ballot (a leader's term)"));
document.body.append(dialog);
document.body.classList.add("live");

// A copy may lack the step of the event, so this precedes the player's listener.
$("key-list").addEventListener("click", ({ target }) => target.matches("button") && showsCopy() && listRecording(), true);
$("key-list").addEventListener("click", ({ target }) => target.matches("button") && follow(false));

// The next step would move the window of slots back.
$("slot-window").addEventListener("click", ({ target }) => target.matches("button") && follow(false));

function drawBreaks() {
  const toggle = (text, what, isOn) => button(text, what, { ariaPressed: String(isOn) });
  const watch = "View only. To use the buttons, open the link that the demo printed at startup.";
  const rates = make("span", { className: "rates" }, make("span", { id: "rates", textContent: "Messages per second" }),
    ...[0, 1, 10, 1000].map(rate => toggle(String(rate), { rate }, rate === now.rate)));
  rates.setAttribute("role", "group");
  rates.setAttribute("aria-labelledby", "rates");
  updateChildren(breaks, now.may_press ? [
    make("h3", { id: "break", textContent: "Inject faults" }),
    button("Step through one write", "send_one"),
    button("Kill the leader", "kill_leader"),
    button("Kill the leader mid-write", "kill_in_mid_write"),
    button("Kill all", "kill_all"),
    button("Start all", "start_all"),
    button("Skip a log slot", "skip"),
    toggle("Drop 10% of messages", { lose: !now.is_lossy }, now.is_lossy),
    rates,
  ] : [make("h3", { id: "break", textContent: "Inject faults" }), make("p", { textContent: watch })]);
  check.hidden = !now.may_press;
}

const COMMAND_BUTTONS = ".acts button, .break button";

// A double click, or a key that is held down, counts once. A repetition would kill the next leader.
document.addEventListener("click", ({ target, detail }) => {
  if (target.matches(COMMAND_BUTTONS) && detail <= 1) press(JSON.parse(target.value));
});
document.addEventListener("keydown", event => {
  if (event.repeat && event.key === "Enter" && event.target.matches(COMMAND_BUTTONS)) event.preventDefault();
});
// After a click with the mouse, the space bar belongs to the page again. This listener runs first,
// because a dialog returns the focus to the element that had it when the dialog opened.
document.addEventListener("click", ({ target, detail }) => detail > 0 && target.matches("button") && target.blur(), true);

/** The news are of now, also while the page shows an earlier step. */
function drawNews() {
  const text = !isFollowing ? `Now: ${now.news}` : slowUntil ? `Slow motion. Now: ${now.news}` : now.news;
  // A screen reader reads every change, also to the same text.
  if (news.textContent !== text) news.textContent = text;
  news.className = now.is_bad ? "bad" : "";
}

/** Shows a text with buttons. Resolves to the value of the button. */
function ask({ text, details, is_bad }, ...choices) {
  const buttons = choices.map(choice =>
    make("button", { className: "quiet", value: choice, textContent: choice, autofocus: choice === "Cancel" }));
  const form = make("form", { method: "dialog" }, ...buttons);
  const headline = make("p", { className: is_bad ? "bad" : "", textContent: text });
  dialog.replaceChildren(headline, ...details ? [make("pre", { textContent: details, tabIndex: 0 })] : [], form);
  if (!dialog.open) dialog.showModal();
  return new Promise(resolve => dialog.addEventListener("close", () => resolve(dialog.returnValue), { once: true }));
}

check.addEventListener("click", async () => {
  dialog.returnValue = "";
  const answer = await ask({ text: "This kills all nodes, audits their disks, and then starts all five nodes." }, "Check", "Cancel");
  if (answer === "Check") press("check");
});

save.addEventListener("click", event => {
  if (socket.readyState === WebSocket.OPEN) return;
  event.preventDefault();
  ask({ text: "Cannot save this run, because the page is disconnected from the demo. A run can be saved only while the demo is running." }, "Close");
});

function follow(isOn) {
  isFollowing = isOn;
  if (isOn && showsCopy()) {
    listRecording();
    if (scene.steps.length) show(scene.steps.length - 1);
  }
  drawNews();
  $("play").textContent = isOn && !slowUntil ? "Freeze view" : "Back to live";
  // A screen reader reads the steps that a person chooses, and the news.
  $("caption").ariaLive = isOn ? "off" : "polite";
}

onVisit = () => follow(index === scene.steps.length - 1);
KEYS[" "] = () => isFollowing && !slowUntil ? follow(false) : KEYS.End();
KEYS.End = () => { slowUntil = undefined; go(Infinity); follow(true); };
// A digit selects the group of a node's buttons. A selected button would take the space bar.
for (let id = 0; id < 10; id++) KEYS[id] = () => $("grid").querySelectorAll(".acts")[id]?.focus();
const pressBeside = name => () => {
  const acts = document.activeElement.closest(".acts");
  [...acts?.children ?? []].find(child => child.textContent === name)?.click();
};
delete KEYS.h;
KEYS.k = pressBeside("Kill");
KEYS.s = pressBeside("Start");
// A dialog has keys of its own.
document.addEventListener("keydown", event => { if (dialog.open) event.stopImmediatePropagation(); }, true);
document.querySelector(".hint").textContent = "Arrow keys: step. 0–4: select node. K: kill node. S: start node.";

const says = sentence => ({ note, text }) => (note + text).includes(sentence);

/** Sets `slowUntil`, and tells the viewer whether the steps are behind. */
function setSlow(until) {
  slowUntil = until;
  follow(isFollowing);
}

/** Moves on to the newest step, faster if many wait. */
function advance() {
  // Without a majority the write has no end, and under load its steps are not the only ones.
  if (slowUntil && (now.is_bad || now.rate > 0)) setSlow(undefined);
  const behind = scene.steps.length - 1 - index;
  if (!isFollowing || behind <= 0) return;
  const sent = slowUntil === 0 ? scene.steps.findLastIndex(says(SENT_ONE)) : -1;
  if (!slowUntil && sent <= index) show(index + Math.ceil(behind / 6));
  else if (Date.now() >= slowUntil) {
    show(slowUntil ? index + 1 : sent);
    const step = scene.steps[index];
    setSlow(says(DECIDED_ONE)(step) ? undefined : Date.now() + readingTime(step));
  }
}

// The pause follows the drawing. With a fixed interval, a slow browser would only draw, and fall
// ever further behind the demo's messages.
setTimeout(function tick() {
  try {
    advance();
  } finally {
    setTimeout(tick, 120);
  }
}, 120);

let isRedrawDue = false;

/** Draws the present step again, once for all messages that are already waiting. */
function redraw() {
  if (isRedrawDue) return;
  isRedrawDue = true;
  setTimeout(() => {
    isRedrawDue = false;
    if (scene.steps.length) show(index);
  });
}

function addMoments(steps, text) {
  for (const line of text.split("\n")) if (line) addMoment(steps, JSON.parse(line));
}

/** Replaces the listed steps with those of the recording. The caller shows one of them. */
function listRecording() {
  scene.steps = scene.recording;
  index = 0;
  $("steps").replaceChildren();
  countSteps();
}

/** Replaces the old steps with the numbers from `first` to `last`, as the demo has done. */
function omit({ first, last, lines: text }) {
  const steps = scene.recording, items = [...$("steps").children], gap = [];
  addMoments(gap, text);
  const from = steps.findIndex(({ t }) => t >= first), end = steps.findIndex(({ t }) => t > last);
  steps.splice(from, end - from, ...gap);
  if (showsCopy()) return;
  items[end].before(...gap.map(itemOf));
  items.slice(from, end).forEach(item => item.remove());
  index = index >= end ? index - (end - from) + gap.length : Math.min(index, from);
}

/** Whether an omission would drop a step that may be on the screen. */
function isNearby({ first, last }) {
  const nearby = scene.steps.slice(Math.max(0, index - NEARBY_STEPS), index + NEARBY_STEPS + 1);
  return nearby.some(({ t }) => first <= t && t <= last);
}

function addLines(text, omitted) {
  if (!isFollowing && !showsCopy() && omitted.some(isNearby)) scene.steps = [...scene.recording];
  addMoments(scene.recording, text);
  // `omit` needs an entry in the list for each step.
  if (omitted.length) countSteps();
  omitted.forEach(omit);
  countSteps();
  if (!isFollowing && !showsCopy()) redraw();
}

function receive({ all, more, omitted, state, proof, key_events }) {
  if (all !== undefined) {
    // A frozen view keeps its steps when the page reconnects.
    scene.recording = [];
    addMoments(scene.recording, all);
    follow(isFollowing);
  }
  if (more) addLines(more, omitted);
  scene.key_events = key_events ?? scene.key_events;
  drawKeyEvents();
  if (state) {
    now = { ...now, ...state };
    drawNews();
    drawBreaks();
    redraw();
  }
  if (proof) ask(proof, "Close");
}

/** The key that gives the buttons. */
let buttonKey;

/** Moves a key out of the address, where a projector or a saved page would show it. Returns whether there was one. */
function takeKey() {
  const given = new URLSearchParams(location.hash.slice(1)).get("key");
  if (given) history.replaceState(null, "", location.pathname);
  buttonKey = given || buttonKey;
  try {
    if (given) sessionStorage.setItem("indelible:key", given);
    buttonKey ??= sessionStorage.getItem("indelible:key");
  } catch {
    // If the browser blocks its storage, the key lasts until a reload.
  }
  return Boolean(given);
}

// A link that differs only in its key loads no new page.
addEventListener("hashchange", () => takeKey() && socket.close());

function connect() {
  socket = new WebSocket(new URL("socket", location.href).href.replace("http", "ws"));
  socket.addEventListener("open", () => buttonKey && socket.send(JSON.stringify({ key: buttonKey })));
  socket.addEventListener("message", ({ data }) => receive(JSON.parse(data)));
  socket.addEventListener("close", ({ reason }) => {
    now = { ...now, news: `Disconnected from the demo. ${reason}`, is_bad: true };
    drawNews();
    setTimeout(connect, 1000);
  });
}

follow(true);
takeKey();
connect();
