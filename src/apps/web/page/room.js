// The page of the room: it connects the session, the link to a gateway, and what people see.

import { Link } from "./link.js";
import { Log } from "./log.js";
import { showLocks, showPeople, showPolls, showSilence } from "./panels.js";
import { LINE_BYTES, Session, VERSION, bytes, isName, split } from "./session.js";
import { ofChange, ofNodes, ofSilence, time } from "./texts.js";

const KEPT = "session", NAME = "name";

/** The time without a new line after which the nodes can forget the session. */
const REST = 60_000;

/** How many times the page asks for older lines to find the line of its address. */
const LOOK_BACK = 10;

/** The number of slots in the answer to a question for older lines. It may come in parts. */
const OLDER = 200;

const $ = id => document.getElementById(id);

/** A copied tab gets a copy of this storage, and two tabs must not share a session: so it is empty
 * while the page lives. */
function takeKept() {
  const kept = sessionStorage.getItem(KEPT);
  sessionStorage.removeItem(KEPT);
  return JSON.parse(kept);
}

const session = new Session(takeKept());
const log = new Log($("log"), $("lines"), $("older"));
let name = localStorage.getItem(NAME) ?? "";
let room = "Room", unread = 0, resting = null;
let nodes = { nodes: [], waiting_since: null }, isFirstState = true, lostAt = null;
let people = { count: 0, names: [] };
/** Whether the person votes in another window. To join again here would take the name from there. */
let isElsewhere = false;
/** What a person must know, beside the state of the nodes: a text, and perhaps a button. */
let trouble = null;

const link = new Link({
  open() {
    isFirstState = true;
    link.send(session.hello(isElsewhere ? "" : name));
    sendDue();
  },
  message(message) {
    if (lostAt !== null) {
      lostAt = null;
      draw();
    }
    if (typeof message === "string") on[message]?.();
    else for (const [kind, value] of Object.entries(message)) on[kind]?.(value);
  },
  lost() {
    lostAt ??= Date.now();
    // Most often, the next attempt succeeds before anybody could read this.
    setTimeout(draw, 1000);
  },
});

function rest() {
  const message = session.rest();
  if (message) link.send(message);
}

function sendDue() {
  for (const message of session.due()) link.send(message);
}

/** What the gateway sends. */
const on = {
  room(it) {
    room = it.name;
    $("room").textContent = room;
    $("polls").hidden = $("polls-tab").hidden = !it.polls;
    $("locks").hidden = $("locks-tab").hidden = !it.locks;
    $("people-title").textContent = it.polls ? "Here now" : "On this page";
    link.learn(it.others);
    drawTitle();
    if (it.page === VERSION) return;
    link.close();
    say("This page is older than its server.", "Load it again", reload);
  },
  lines([first, next, lines]) {
    // More lines came than anybody could read: the log begins anew, and older lines can be loaded.
    if (session.next !== null && first > session.next) log.restart();
    const news = session.onLines(first, next, lines);
    log.append(first, news);
    if (document.hidden) unread += news.length;
    drawTitle();
    drawWaiting();
    findLinked();
  },
  older([from, to, lines]) {
    log.prepend(from, to, lines);
    findLinked();
  },
  taken([number, slot]) {
    session.onTaken(number, slot);
    clearTimeout(resting);
    resting = setTimeout(rest, REST);
    sendDue();
    drawWaiting();
  },
  state(state) {
    const isNews = !isFirstState && state.change && state.change.at !== nodes.change?.at;
    if (isNews) log.note(ofChange(state.change, state.leader));
    isFirstState = false;
    nodes = state;
    draw();
  },
  polls: polls => showPolls(polls, (id, yes) => link.send({ vote: [id, yes] })),
  people(it) {
    people = it;
    showPeople(people, name);
  },
  locks: showLocks,
  silent: showSilence,
  elsewhere() {
    isElsewhere = true;
    say(`${name} votes in another window now.`, "Vote here", () => {
      isElsewhere = false;
      say(null);
      link.send({ name });
    });
  },
  /** The room has begun anew since this page was loaded. */
  anew() {
    session.beginAnew();
    reload();
  },
  sorry: text => say(text),
};

const isStuck = () => lostAt !== null || nodes.waiting_since !== null;

function drawWaiting() {
  log.showWaiting(session.waiting(), isStuck());
}

function drawTitle() {
  document.title = unread ? `(${unread}) ${room}` : room;
}

function draw() {
  const isLost = lostAt !== null && Date.now() - lostAt > 900;
  $("dots").replaceChildren(...nodes.nodes.map(runs => {
    const dot = document.createElement("i");
    dot.className = runs && !isLost ? "" : "off";
    return dot;
  }));
  $("state").textContent = isLost ? "No connection." : ofNodes(nodes.nodes, isStuck());
  const silence = isLost ? `No connection since ${time(lostAt)}.`
    : nodes.waiting_since !== null ? ofSilence(nodes) : null;
  $("silence").hidden = silence === null;
  if (silence) $("since").textContent = silence;
  drawWaiting();
}

/** Shows a text above the input, until the next line. */
function say(text, action, onAction) {
  trouble = onAction;
  $("trouble").hidden = text === null;
  $("why").textContent = text;
  $("action").hidden = !action;
  $("action").textContent = action;
}
$("action").addEventListener("click", () => trouble());

/** The search for the line that the address names: the slots before which lines were asked for. */
let search = { isOver: false, asked: [] };

function findLinked() {
  const slot = Number(location.hash.slice(1));
  if (!location.hash || Number.isNaN(slot) || search.isOver) return;
  const isComing = search.asked.some(before => before - OLDER < log.first && log.first <= before);
  search.isOver = log.go(slot) || (search.asked.length === LOOK_BACK && !isComing);
  if (search.isOver || slot >= log.first || isComing) return;
  search.asked.push(log.first);
  link.send({ older: log.first });
}
addEventListener("hashchange", () => {
  search = { isOver: false, asked: [] };
  findLinked();
});
$("older").addEventListener("click", () => link.send({ older: log.first }));

// Writing
const text = $("text");
$("form").addEventListener("submit", event => {
  event.preventDefault();
  const lines = split(text.value);
  const long = lines.map(bytes).find(length => length > LINE_BYTES);
  if (long) {
    const [length, most] = [long, LINE_BYTES].map(count => count.toLocaleString("en"));
    return say(`This line has ${length} bytes; ${most} are the most.`);
  }
  if (lines.length && !name) return openNaming();
  for (const line of lines) session.say(name, line);
  text.value = "";
  say(null);
  sendDue();
  drawWaiting();
  log.goToEnd();
});
text.addEventListener("keydown", event => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  $("form").requestSubmit();
});

// The name
function drawName() {
  const own = document.createElement("b");
  own.textContent = name;
  $("me").replaceChildren(...(name ? ["You are ", own] : ["Choose a name"]));
}
function openNaming() {
  $("name").value = name;
  $("name-error").textContent = "";
  $("naming").showModal();
}
$("me").addEventListener("click", openNaming);
$("naming-form").addEventListener("submit", event => {
  event.preventDefault();
  const chosen = $("name").value.trim();
  if (!isName(chosen)) {
    $("name-error").textContent = "A name has 1 to 32 characters, no colon and no line end.";
    return;
  }
  name = chosen;
  isElsewhere = false;
  localStorage.setItem(NAME, name);
  link.send({ name });
  drawName();
  showPeople(people, name);
  $("naming").close();
  text.focus();
  if (text.value) $("form").requestSubmit();
});

// A new poll
$("ask").addEventListener("click", () => (name ? $("asking").showModal() : openNaming()));
$("asking-form").addEventListener("submit", event => {
  event.preventDefault();
  const question = split($("question").value).join(" ");
  if (!question) return;
  link.send({ ask: [question, Number($("seconds").value)] });
  $("question").value = "";
  $("asking").close();
});
for (const button of document.querySelectorAll("dialog .cancel")) {
  button.addEventListener("click", () => button.closest("dialog").close());
}

// On a phone, one part is visible at a time.
for (const tab of document.querySelectorAll(".tabs button")) {
  tab.addEventListener("click", () => {
    document.body.dataset.view = tab.dataset.view;
    for (const other of document.querySelectorAll(".tabs button")) other.ariaPressed = other === tab;
  });
}

document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  unread = 0;
  drawTitle();
  link.hurry();
});
addEventListener("online", () => link.hurry());

// The end of the page. The next page of this tab goes on with the lines that have no answer.
function warn(event) {
  if (session.keep()) event.preventDefault();
}
addEventListener("beforeunload", warn);
function reload() {
  removeEventListener("beforeunload", warn);
  location.reload();
}
addEventListener("pagehide", () => {
  const kept = session.keep();
  if (kept) sessionStorage.setItem(KEPT, JSON.stringify(kept));
  else link.send("bye");
  link.close();
});
addEventListener("pageshow", event => {
  if (event.persisted) location.reload();
});

drawName();
if (!name) openNaming();
