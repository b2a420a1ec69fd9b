// The polls: open ones, the form of a new one, and results.

import { $, button, carefulButton, make, onSubmit } from "./dom.js";
import { bytes, split } from "./session.js";
import { announce } from "./status.js";
import { counted, ofResult, ofTime, quoted } from "./texts.js";
import { folded } from "./words.js";

const [QUESTION_BYTES, CHOICES, CHOICE_BYTES] = [1024, 8, 128];

/** The maximum length of choices whose buttons stand side by side. */
const SHORT = 12;

const choicesOf = poll => (poll.choices.length ? poll.choices : ["Yes", "No"]);

const question = poll => make("h3", { dir: "auto" }, poll.question);

const askedBy = ({ asker }) => make("span", {}, ...asker ? ["Asked by ", make("bdi", {}, asker)] : []);

/** Returns the moderator's button that hides a poll. Polls of the poll service have none. */
function hideButton({ id, asker }, act) {
  return asker ? [carefulButton("plain hide-poll", "Hide poll", "Really hide?", () => act({ hide_poll: id }))] : [];
}

function result(poll, act) {
  const total = poll.counts.reduce((sum, count) => sum + count, 0) || 1;
  const rows = choicesOf(poll).map((choice, at) => {
    const row = make("li", {}, make("bdi", {}, choice), " ", make("b", {}, poll.counts[at]));
    row.style.setProperty("--share", `${(100 * poll.counts[at]) / total}%`);
    return row;
  });
  const summary = make("p", {}, make("span", {}, ofResult(poll)), askedBy(poll), ...hideButton(poll, act));
  return make("article", {}, question(poll), make("ul", {}, ...rows), summary);
}

/** Returns the reason why a poll cannot be asked, or an empty text. */
function faultOf({ question, choices }) {
  if (!question) return "A poll needs a question.";
  if (bytes(question) > QUESTION_BYTES) return `A question has at most ${QUESTION_BYTES} bytes.`;
  if (choices.length === 1 || choices.length > CHOICES) {
    return `Give 2 to ${CHOICES} choices, or none for yes or no. These are ${choices.length}.`;
  }
  if (new Set(choices.map(folded)).size < choices.length) return "Two choices are the same.";
  const long = choices.find(choice => bytes(choice) > CHOICE_BYTES);
  return long ? `A choice has at most ${CHOICE_BYTES} bytes: shorten ${quoted(long)}.` : "";
}

/** An open poll. It stays the same element, so that it keeps the focus. */
class Card {
  constructor(poll, act) {
    const choices = choicesOf(poll);
    this.buttons = choices.map((choice, at) => {
      const vote = () => {
        if (this.canVote && act({ vote: [poll.id, at] })) this.element.classList.add("voted");
      };
      return Object.assign(button("", choice, vote), { dir: "auto" });
    });
    const isLong = choices.some(choice => choice.length > SHORT);
    this.vote = make("div", { className: isLong ? "vote long" : "vote" }, ...this.buttons);
    this.close = carefulButton("plain close", "Close poll", "Really close?", () => act({ close: poll.id }));
    [this.own, this.voted, this.left] = [make("p"), make("span"), make("span")];
    this.element = make("article", { className: "poll", ariaLabel: `Poll: ${poll.question}` },
      question(poll), this.vote, this.own, make("p", {}, this.voted, this.left),
      make("p", {}, askedBy(poll), make("span", { className: "row" }, ...hideButton(poll, act), this.close)));
  }

  /** Draws the poll, with the person's own actions that have no answer yet. */
  draw(actions, hasName) {
    const { poll } = this;
    const waiting = actions.find(it => it.vote?.[0] === poll.id)?.vote[1];
    const choice = poll.choice ?? waiting ?? this.counted;
    const hasVoted = poll.answered || choice !== undefined;
    // Without a name, a button leads to the choice of one.
    const isAsked = poll.mine || (poll.latecomers && !hasName);
    this.canVote = isAsked && !hasVoted;
    this.element.classList.toggle("open", this.canVote);
    this.vote.hidden = !isAsked && !hasVoted;
    this.buttons.forEach((button, at) => {
      button.ariaDisabled = String(!this.canVote);
      button.ariaPressed = at === choice ? "true" : null;
    });
    const voted = waiting === undefined ? "You have voted." : "Your vote waits in this tab.";
    const why = isAsked ? "" : poll.why ?? "";
    this.own.textContent = hasVoted ? voted : why;
    const of = poll.latecomers ? counted(poll.voted, "vote") : `${poll.voted} of ${poll.asked} voted`;
    this.voted.textContent = actions.some(it => it.close === poll.id) ? `${of}; closing…` : of;
    this.close.hidden = !poll.closable;
    this.tick();
  }

  tick() {
    this.left.textContent = this.endsAt === null ? "" : ofTime(this.endsAt - Date.now());
  }
}

export class Polls {
  /** `on.send` sends a message, `on.act` submits an action, and `on.hasName` returns whether the
   * person has a name, or else asks for one. `on.waiting` gets the polls that wait for the person's
   * vote, and the new ones among them. */
  constructor(on) {
    this.on = on;
    this.cards = new Map();
    this.actions = [];
    this.hidden = new Set();
    /** The id of the poll that has closed last before the person's eyes, until it is dismissed. */
    this.closed = null;
    /** The question for results that has no answer yet, and the cursor of the next one. */
    this.question = this.next = null;
    setInterval(() => this.cards.forEach(card => card.tick()), 500);
    $("ask").onclick = () => on.hasName() && $("asking").showModal();
    onSubmit("asking-form", () => this.ask());
    $("all-results").onclick = () => {
      $("results").replaceChildren();
      $("earlier-results").hidden = true;
      $("reviewing").showModal();
      this.review(null);
    };
    $("dismiss").onclick = () => {
      this.markSeen();
      $("log").focus();
    };
    $("earlier-results").onclick = () => this.review(this.next);
  }

  onRoom({ polls, all }) {
    $("polls").hidden = $("polls-tab").hidden = !polls;
    $("choices").hidden = !all;
    $("secrecy").textContent = all
      ? "This page shows others only the counts, also moderators. Whoever runs the room can find " +
        "out your vote, and so can anybody who uses your browser or your link for another device."
      : "This page shows others only the counts. Anybody who reaches the nodes can list all votes.";
    $("choices-label").textContent = all
      ? `Up to ${CHOICES} choices, one a line. Leave this empty for yes or no.`
      : "On this cluster, the answers are yes and no, and only those who are here now can vote.";
  }

  ask() {
    const ask = {
      question: split($("question").value).join(" ").trim(),
      choices: $("choices").hidden ? [] : split($("choices").value).map(it => it.trim()),
      seconds: Number($("seconds").value),
    };
    $("ask-error").textContent = faultOf(ask);
    if (faultOf(ask) || !this.on.act({ ask })) return;
    $("question").value = $("choices").value = "";
    $("asking").close();
  }

  /** Opens the form with a question that was not asked. */
  edit({ question, choices, seconds }) {
    $("question").value = question;
    $("choices").value = choices.join("\n");
    $("seconds").value = seconds;
    $("asking").showModal();
  }

  onPolls({ open, past }) {
    for (const [id, { element, poll }] of this.cards) {
      if (open.some(it => it.id === id)) continue;
      if (element.contains(document.activeElement)) $("ask").focus();
      element.remove();
      this.cards.delete(id);
      const isClosed = past.some(it => it.id === id);
      if (isClosed) this.closed = id;
      announce(isClosed ? `The poll is closed: ${poll.question}` : "A poll has ended.");
    }
    const news = open.filter(poll => !this.cards.has(poll.id));
    for (const poll of open) {
      if (!this.cards.has(poll.id)) {
        this.cards.set(poll.id, new Card(poll, this.on.act));
        $("open").append(this.cards.get(poll.id).element);
        announce(`A poll is open: ${poll.question}`);
      }
      const endsAt = poll.left === null ? null : Date.now() + poll.left;
      Object.assign(this.cards.get(poll.id), { poll, endsAt });
    }
    $("polls-number").textContent = open.length || "";
    this.drawPast(past);
    $("all-results").hidden = !past.length;
    this.draw();
    const waits = poll => this.cards.get(poll.id).canVote;
    this.on.waiting(open.filter(waits), news.filter(waits));
  }

  /** Draws the last results. Unchanged ones stay, since a button in them may have the focus. */
  drawPast(past) {
    const ids = past.map(poll => poll.id);
    if (ids.join() !== this.pastIds) $("past").replaceChildren(...past.map(it => result(it, this.on.act)));
    this.pastIds = ids.join();
    ids.forEach((id, at) => $("past").children[at].classList.toggle("fresh", id === this.closed));
  }

  /** Removes hidden polls from all results. An answer with such a poll may still be under way. */
  onHidden(ids) {
    for (const id of ids) {
      this.hidden.add(id);
      $(`result-${id}`)?.remove();
    }
  }

  /** Keeps a counted vote on its card until the gateway's next report has it. */
  onVoted([id, choice]) {
    const card = this.cards.get(id);
    if (card) card.counted = choice;
  }

  /** Sets the person's name, and the actions that have no answer yet. */
  setOwn(name, actions) {
    if (name !== this.name) this.cards.forEach(card => delete card.counted);
    Object.assign(this, { name, actions });
    const waiting = ({ ask }) => make("article", { className: "poll" },
      question(ask), make("p", {}, "Your question waits in this tab."));
    $("asked").replaceChildren(...actions.filter(it => it.ask).map(waiting));
    this.draw();
  }

  draw() {
    this.cards.forEach(card => card.draw(this.actions, Boolean(this.name)));
  }

  /** Records that the person has seen the polls, so that a phone stops showing them first. */
  markSeen() {
    this.cards.forEach(card => card.element.classList.add("seen"));
    this.closed = null;
    $("past").querySelector(".fresh")?.classList.remove("fresh");
  }

  review(before) {
    this.question = { results: before };
    this.resume();
  }

  /** Asks for the wanted results, also again on a new connection. */
  resume() {
    if (this.question) this.on.send(this.question);
  }

  onResults({ before, past, next }) {
    if (JSON.stringify({ results: before }) !== JSON.stringify(this.question)) return;
    this.question = null;
    this.next = next;
    for (const poll of past.filter(({ id }) => !$(`result-${id}`) && !this.hidden.has(id))) {
      $("results").append(Object.assign(result(poll, this.on.act), { id: `result-${poll.id}` }));
    }
    $("earlier-results").hidden = next === null;
  }

  /** Forgets the polls of a former log. */
  reset() {
    this.onPolls({ open: [], past: [] });
    this.question = null;
    this.hidden.clear();
    $("reviewing").close();
  }
}
