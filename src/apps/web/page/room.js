// The page of the room: it connects the session, the link to a gateway, and what people see.

import { Attention } from "./attention.js";
import { Composer } from "./composer.js";
import { $ } from "./dom.js";
import { Entry } from "./entry.js";
import { Export } from "./export.js";
import { Invitation } from "./invitation.js";
import { Link } from "./link.js";
import { discardMistaps } from "./mistaps.js";
import { Moderation } from "./moderation.js";
import { showLocks, showLocksIfAny, showPeople, showRoom, showSilence } from "./panels.js";
import { Polls } from "./polls.js";
import { Projector } from "./projector.js";
import { Reading } from "./reading.js";
import { Search } from "./search.js";
import { Session, VERSION, randomId } from "./session.js";
import { Status, announce, dismiss, notify, showQueue, succeed } from "./status.js";
import { browser, missedSignOut, tab } from "./storage.js";
import { ofAction, ofChange, ofRejection, ofSuccess, quoted } from "./texts.js";
import { forgetUsers, logOfUsers, ownClaims, recordUse } from "./users.js";
import { folded } from "./words.js";

/** The time without a new line after which the nodes can forget the session. */
const REST = 60_000;

/** The maximum number of polls in `hello`, which must fit into one message. */
const POLLS = 500;

discardMistaps();
$("unloaded").remove();
for (const part of document.querySelectorAll("body > [hidden]")) part.hidden = false;

let session = new Session(tab.get("session"));
// The gateway then also reports if the browser's records belong to another log.
session.log ??= logOfUsers() ?? browser.get("read")?.log ?? null;

let room = { name: "Room" }, people = { count: 0, names: [] };
/** Whether this connection has its greeting, a report of the nodes, and the page's own log. */
let isAdmitted = false, hasState = false, isSameLog = false;
/** Whether the person votes in another window. To join again here would take the name from there. */
let isElsewhere = false;
/** The timer that ends an idle session; the reader and the unread mark as last drawn and stored. */
let resting = null, reader = null, stored = null;

const send = message => isAdmitted && link.send(message);

const status = new Status(() => {
  drawWaiting();
  projector.onOutage(status.outage());
});
const entry = new Entry({
  send,
  reconnect,
  change: drawReader,
  signedOut,
});
const moderation = new Moderation({ act, send });
const attention = new Attention(({ slot }) => (slot === undefined ? showView("polls") : goToLine(slot)));
const reading = new Reading({
  send,
  hide: line => moderation.confirm(line),
  unread: lines => attention.onLines(lines, entry.you.name),
  change: onRead,
});
const polls = new Polls({
  send,
  act,
  hasName,
  waiting: (all, news) => attention.onPolls(all, news),
  project: poll => projector.open(poll),
});
const search = new Search({ send, visible: lines => reading.visible(lines), go: goToLine });
const invitation = new Invitation(send);
const projector = new Projector({ send, act, opened: () => invitation.show() });
const exporter = new Export(send);
const composer = new Composer(texts => {
  if (!hasName(() => composer.submit())) return false;
  for (const text of texts) session.say(entry.name(), text);
  sendDue();
  reading.goToNewest();
  return true;
});

const link = new Link({
  open() {
    isSameLog = session.log === null;
    const credentials = entry.credentials();
    const { hello } = session.hello(credentials.name);
    const lowest = Math.min(reading.first(), search.first);
    const first = lowest === Infinity ? null : lowest;
    const ids = [projector.id, ...polls.reviewed()].filter(Number.isInteger).slice(0, POLLS);
    link.send({ hello: { ...hello, ...credentials, first, polls: ids, elsewhere: isElsewhere } });
  },
  message(message) {
    status.onConnected();
    if (typeof message === "string") on[message]?.();
    else for (const [kind, value] of Object.entries(message)) on[kind]?.(value);
  },
  lost() {
    isAdmitted = false;
    status.onLost();
  },
  refused: answer => status.onRefused(answer),
});

/** The handlers of the gateway's messages. */
const on = {
  locked(refusal) {
    link.close();
    if (entry.onLocked(refusal)) link.openLater();
  },
  room(greeting) {
    room = greeting;
    $("room").textContent = room.name;
    attention.setRoom(room.name);
    if (room.page !== VERSION) {
      link.close();
      const onAction = () => location.reload();
      notify("This page is out of date.", { action: "Reload", onAction });
      return;
    }
    const isNew = !isAdmitted;
    isAdmitted = true;
    if (isSameLog) adoptLog();
    link.learn(room.others);
    showRoom(room);
    composer.setMultiline(room.all);
    for (const part of [polls, entry, invitation, exporter]) part.onRoom(room);
    drawReader();
    if (!isNew) return;
    hasState = false;
    for (const action of session.expire(Date.now())) report({ action }, "may not have been received.");
    const askers = [reading, search, polls, projector, invitation, exporter, moderation.names];
    for (const part of askers) part.resume();
    sendDue();
  },
  you(you) {
    adoptLog();
    recordUse(session.log, you.claim);
    recordVotes(you.claim);
    entry.onYou(you);
    sendDue();
    reading.askIfEmpty();
  },
  backlog: end => reading.onBacklog(end),
  lines([first, next, lines]) {
    adoptLog();
    reading.onLines(first, next, session.onLines(first, next, lines), entry.you.name);
    drawWaiting();
  },
  begins: slot => reading.onCut(slot),
  older: answer => reading.onAnswer("older", answer),
  newer: answer => reading.onAnswer("newer", answer),
  around: answer => reading.onAnswer("around", answer),
  found: answer => search.onFound(answer),
  hidden: slots => onHidden(slots, []),
  removed: authors => onHidden([], authors),
  hidden_polls(ids) {
    polls.onHidden(ids);
    projector.onHidden(ids);
  },
  settings: settings => moderation.onSettings(settings),
  names: part => moderation.names.onNames(part),
  taken([number, slot]) {
    session.onTaken(number, slot);
    onAnswered();
  },
  refused([number, why]) {
    const line = session.onTaken(number, null);
    if (line) {
      composer.giveBack([line.text]);
      notify(`Your message was not sent and is back in the input box. ${why}`, { topic: "draft" });
    }
    onAnswered();
  },
  skipped([id, names]) {
    const pending = session.pending(id);
    if (pending) pending.skipped = names;
  },
  done([id, why]) {
    const pending = session.pending(id);
    if (!pending) return;
    session.onDone(id);
    if (why) onRejected(pending, why);
    else onSucceeded(pending);
    sendDue();
  },
  state(state) {
    const isNews = hasState && state.change && state.change.at !== status.state.change?.at;
    if (isNews && reading.isLive()) reading.log.note(ofChange(state.change, state.leader));
    hasState = true;
    status.onState(state);
  },
  polls(news) {
    const claims = ownClaims();
    for (const poll of news.open) poll.closable ||= claims.includes(poll.claim);
    polls.onPolls(news);
    projector.onPolls(news);
  },
  results(answer) {
    polls.onResults(answer);
    projector.onResults(answer);
  },
  exported: part => exporter.onPart(part),
  qr: answer => invitation.onQr(answer),
  people(news) {
    people = news;
    showPeople(people, entry.you.name);
  },
  locks: showLocks,
  silent(services) {
    showSilence(services);
    projector.onSilent(services);
  },
  elsewhere() {
    isElsewhere = true;
    const { name } = entry.you;
    const onAction = () => {
      isElsewhere = false;
      send({ name });
    };
    const options = { topic: "elsewhere", action: "Vote here", onAction };
    notify(`The name ${quoted(name)} is now being used to vote in another window.`, options);
  },
  here() {
    isElsewhere = false;
    dismiss("elsewhere");
  },
  anew: beginAnew,
  sorry: text => notify(text),
};

/** Takes the gateway's identity of the log. The greeting alone does not show that the log is the
 * same: `anew` may follow it, and be lost with the connection. */
function adoptLog() {
  isSameLog = true;
  session.log = room.log ?? session.log;
}

function onRejected(pending, why) {
  moderation.onDone(report(pending, ofRejection(pending, why)), true);
  moderation.names.selectAgain(pending.action);
}

function onSucceeded({ action, skipped }) {
  const outcome = moderation.names.ofSuccess(action, skipped) ?? ofSuccess(action);
  moderation.onDone(outcome, false);
  announce(outcome);
  if (action.vote) onVoted(action.vote);
  else if ("block_author" in action) succeed(outcome);
  else if (skipped && !$("managing").open) notify(outcome, { topic: "skipped" });
}

function onHidden(slots, authors) {
  reading.onHidden(slots, authors);
  for (const part of [search, attention, moderation]) part.remove(line => reading.isHidden(line));
}

function reconnect() {
  isAdmitted = false;
  link.open();
}

/** Loads the page again, which drops what this tab has stored for the person who has signed out. */
function signedOut() {
  if (!session.keep()) send("bye");
  link.close();
  session = new Session(null);
  onQueueChanged();
  composer.set("");
  entry.setClaim(null);
  location.reload();
}

/** Forgets all that belongs to the former log. Nothing is sent again: the new log may have an
 * unanswered line already, and its slots and polls are others. */
function beginAnew() {
  const texts = session.waiting().map(line => line.text);
  composer.giveBack(texts);
  if (session.next !== null || session.keep()) {
    const unsent = texts.length ? " Your unconfirmed messages are back in the input box." : "";
    notify(`The room was restored or recreated, so this page was reset.${unsent}`);
    history.replaceState(null, "", location.pathname + location.search);
  }
  polls.reset();
  for (const pending of session.actions) {
    report(pending, "was not retried because the room was restored or recreated. " +
      "It may have been lost.");
  }
  session = new Session(null);
  browser.set("read", null);
  forgetUsers();
  reading.reset(null);
  search.reset();
  exporter.reset();
  $("hiding").close();
  $("projecting").close();
  entry.onAnew();
  onQueueChanged();
  link.lose();
}

/** Reports an action that was not confirmed, and returns the text. A question can be asked again. */
function report({ action }, outcome) {
  const text = `${ofAction(action)} ${outcome}`;
  if (action.vote) {
    const [poll] = action.vote;
    const options = { topic: `vote ${poll}`, quote: { poll, without: text } };
    notify(`${ofAction(action, polls.questions.get(poll))} ${outcome}`, options);
  } else {
    notify(text, action.ask && { action: "Ask again", onAction: () => polls.edit(action.ask) });
  }
  return text;
}

/** Returns whether the person has a name, and asks for one if not. `onNamed` follows the answer. */
function hasName(onNamed) {
  if (!entry.name()) entry.ask(onNamed);
  return Boolean(entry.name());
}

function act(action) {
  session.act(action);
  recordVotes(entry.you.claim);
  sendDue();
}

/** Records the queued votes, since the person can sign out before their answers. A page that was
 * loaded during an outage learns its claim only after the vote. */
function recordVotes(claim) {
  for (const { action } of session.actions) {
    if (action.vote) recordUse(session.log, claim, action.vote[0]);
  }
}

function onVoted(vote) {
  polls.onVoted(vote);
  // The log does not reveal who has voted, so other tabs must ask for the person's votes again.
  if (room.all) browser.set("voted", randomId());
}

function sendDue() {
  if (isAdmitted && session.needsHello()) reconnect();
  // The gateway handles lines and claims concurrently, so a line could overtake the claim of its name.
  if (isAdmitted && !entry.awaitsName()) session.due().forEach(send);
  onQueueChanged();
}

/** Stores the queue at once, because a browser can end a page without any event. */
function onQueueChanged() {
  tab.set("session", session.keep());
  drawWaiting();
}

function onAnswered() {
  clearTimeout(resting);
  resting = setTimeout(() => {
    const message = isAdmitted && session.rest();
    if (message) send(message);
  }, REST);
  sendDue();
}

function drawWaiting() {
  const actions = session.actions.map(it => it.action);
  reading.log.showWaiting(session.waiting(), status.isStuck());
  reading.log.showHiding(actions.filter(it => "hide" in it).map(it => it.hide));
  polls.setOwn(entry.you.name, actions);
  for (const part of [moderation, projector]) part.setWaiting(actions);
  showQueue(status.isStuck() ? actions : []);
}

function drawReader() {
  const { name, moderator } = entry.you;
  moderation.onYou(entry.you);
  showPeople(people, name);
  drawWaiting();
  const now = JSON.stringify([name, moderator, room.all]);
  if (now === reader) return;
  reader = now;
  const claims = ownClaims();
  const isOwn = line => name && (folded(line.name) === folded(name) || claims.includes(line.claim));
  reading.log.setReader(name, line => room.all && (moderator || isOwn(line)));
}

function goToLine(slot) {
  showView("room");
  reading.goToLine(slot);
}

function onRead() {
  attention.onRead(reading.count, reading.isFollowing());
  if (reading.seen === stored || !isAdmitted || !session.log) return;
  stored = reading.seen;
  browser.set("read", { log: session.log, slot: stored });
}

/** Shows one part of the page. A phone has room for only one. */
function showView(view) {
  if (document.body.dataset.view === "polls") polls.markSeen();
  document.body.dataset.view = view;
  for (const it of document.querySelectorAll(".tabs button")) {
    it.ariaPressed = String(it.dataset.view === view);
  }
  showLocksIfAny();
  reading.onVisible();
}
for (const it of document.querySelectorAll(".tabs button")) {
  it.addEventListener("click", () => showView(it.dataset.view));
}
for (const it of document.querySelectorAll("dialog .cancel")) {
  it.addEventListener("click", () => it.closest("dialog").close());
}

document.addEventListener("visibilitychange", () => {
  if (document.hidden) return;
  reading.onVisible();
  link.hurry();
});
addEventListener("online", () => link.hurry());
browser.watch("voted", () => isAdmitted && reconnect());

// The end of the page. The next page of this tab goes on with all that has no answer.
addEventListener("beforeunload", event => {
  if (session.keep()) event.preventDefault();
});
addEventListener("pagehide", () => {
  if (!session.keep()) send("bye");
  link.close();
});
// Back can resume this page from the browser's cache. A reload would fail during an outage.
addEventListener("pageshow", event => {
  if (!event.persisted) return;
  if (missedSignOut()) {
    signedOut();
    return;
  }
  // A later page of this tab may have changed the queue and the draft.
  session.restore(tab.get("session"));
  composer.set(tab.get("draft") ?? "");
  reconnect();
  drawWaiting();
});

drawReader();
link.open();
