// The polls: open ones, the form of a new one, and results.

import { $, badge, button, isEnter, make, onSubmit } from "./dom.js";
import { carefulButton } from "./mistaps.js";
import { faultOfSecret } from "./secret.js";
import { bytes, split } from "./session.js";
import { announce, removeQuotes } from "./status.js";
import { choicesOf, ofResult, ofTime, ofVotes, quoted, shares } from "./texts.js";
import { hasVotedHere } from "./users.js";

const [QUESTION_BYTES, CHOICES, CHOICE_BYTES] = [1024, 8, 128];

/** The maximum length of choices whose buttons stand side by side. */
const SHORT = 12;

const question = poll => make("h3", { dir: "auto" }, poll.question);

export const askedBy = ({ asker, moderator }) =>
  make("span", {}, ...asker ? ["Asked by ", ...badge(moderator), make("bdi", {}, asker)] : []);

export const closeButton = (className, onclick) =>
  carefulButton(`${className} close`, "Close poll", "Really close?", onclick);

/** Returns the moderator's button that hides a poll. Polls of the poll service have none. */
function hideButton({ id, asker }, act) {
  const hide = carefulButton("plain hide-poll for-moderators", "Hide poll", "Really hide?", () => act({ hide_poll: id }));
  return asker ? [hide] : [];
}

function result(poll, on) {
  const rows = choicesOf(poll).map((choice, at) => {
    const row = make("li", {}, make("bdi", {}, choice), " ", make("b", {}, poll.counts[at]));
    row.style.setProperty("--share", `${shares(poll)[at]}%`);
    return row;
  });
  const summary = make("p", {}, make("span", {}, ofResult(poll)), askedBy(poll));
  const actions = make("p", { className: "actions" },
    button("plain project", "Projector", () => on.project(poll)), ...hideButton(poll, on.act));
  return make("article", {}, question(poll), make("ul", {}, ...rows), summary, actions);
}

/** Returns the reason why a poll cannot be asked, or an empty text. */
function faultOf({ question, choices }) {
  if (!question) return "A poll needs a question.";
  if (bytes(question) > QUESTION_BYTES) return `Questions are limited to ${QUESTION_BYTES} bytes.`;
  if (choices.length === 1 || choices.length > CHOICES) {
    return `Enter 2 to ${CHOICES} choices, or none for a yes/no poll. You entered ${choices.length}.`;
  }
  if (new Set(choices).size < choices.length) return "Two choices are the same.";
  const long = choices.find(choice => bytes(choice) > CHOICE_BYTES);
  if (long) return `Choices are limited to ${CHOICE_BYTES} bytes. Shorten ${quoted(long)}.`;
  return faultOfSecret([question, ...choices].join("\n"));
}

/** An open poll. It stays the same element, so that it keeps the focus. */
class Card {
  /** `on` has the callbacks of `Polls`, and `on.vote` gets this card and the index of a choice. */
  constructor(poll, on) {
    const choices = choicesOf(poll);
    this.buttons = choices.map((choice, at) => {
      const vote = () => {
        if (this.canVote) on.vote(this, at);
      };
      return Object.assign(button("", choice, vote), { dir: "auto" });
    });
    const isLong = choices.some(choice => choice.length > SHORT);
    this.vote = make("div", { className: isLong ? "vote long" : "vote" }, ...this.buttons);
    this.close = closeButton("plain", () => on.act({ close: poll.id }));
    const project = button("plain project", "Projector", () => on.project(this.poll));
    /** Whether the person has dismissed the poll, or has seen it among all polls. */
    this.isSeen = false;
    [this.own, this.voted, this.left] = [make("p"), make("span"), make("span")];
    this.element = make("article", { className: "poll", ariaLabel: `Poll: ${poll.question}` },
      question(poll), this.vote, this.own, make("p", {}, this.voted, this.left),
      make("p", {}, askedBy(poll)),
      make("p", { className: "actions" }, project, ...hideButton(poll, on.act), this.close));
  }

  /** Takes the gateway's report of the poll. */
  update(poll) {
    // Until the gateway has checked the name, the page knows more. A vote is checked when it is sent.
    const { mine, why, answered, choice } = poll.unchecked
      ? this.poll ?? { mine: true, answered: hasVotedHere(poll.id) }
      : poll;
    if (poll.answered) delete this.counted;
    this.poll = { ...poll, mine, why, answered, choice };
    this.endsAt = poll.left === null ? null : Date.now() + poll.left;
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
      button.classList.toggle("final", this.canVote);
      button.ariaDisabled = String(!this.canVote);
      button.ariaPressed = at === choice ? "true" : null;
    });
    const voted = waiting === undefined
      ? "You have voted."
      : "Your vote is queued in this tab. It counts only if it is sent before the poll ends.";
    const why = isAsked ? "" : poll.why ?? "";
    this.own.textContent = hasVoted ? voted : why;
    const of = ofVotes(poll);
    this.voted.textContent = actions.some(it => it.close === poll.id) ? `${of}; closing…` : of;
    this.close.classList.toggle("for-moderators", !poll.closable);
    this.tick();
  }

  tick() {
    this.left.textContent = this.endsAt === null ? "" : ofTime(this.endsAt - Date.now());
  }
}

export class Polls {
  /** `on.send` sends a message, `on.act` submits an action, and `on.hasName` returns whether the
   * person has a name, or else asks for one and then calls its argument. `on.waiting` gets the polls
   * that wait for the person's vote, and the new ones among them. `on.project` gets a poll to show
   * on a projector. */
  constructor(on) {
    this.on = on;
    this.cards = new Map();
    this.actions = [];
    this.pastIds = [];
    this.hidden = new Set();
    /** The questions in the gateway's last report, by id. Any other poll may have been hidden. */
    this.questions = new Map();
    /** The id of the poll that has closed last before the person's eyes, until it is dismissed. */
    this.closed = null;
    /** The id of the poll in which the person has voted last, until the person moves on. */
    this.lastVoted = null;
    /** The question for results that has no answer yet, and the cursor of the next one. */
    this.question = this.next = null;
    setInterval(() => this.cards.forEach(card => card.tick()), 500);
    $("ask").onclick = () => this.openForm();
    // Enter would otherwise post a yes/no poll before the person has reached the choices.
    $("question").addEventListener("keydown", event => {
      if (!isEnter(event) || $("choices").hidden) return;
      event.preventDefault();
      $("choices").focus();
    });
    onSubmit("asking-form", () => this.ask());
    $("all-results").onclick = () => {
      this.clearReview();
      $("reviewing").showModal();
      this.review(null);
    };
    $("reviewing").addEventListener("close", () => $("reviewing").open || this.clearReview());
    $("dismiss").onclick = () => {
      this.markSeen();
      $("log").focus();
    };
    $("next-poll").onclick = () => {
      this.lastVoted = null;
      this.drawFront();
      $("log").focus();
    };
    $("earlier-results").onclick = () => this.review(this.next);
  }

  onRoom({ polls, all }) {
    $("polls").hidden = $("polls-tab").hidden = !polls;
    $("choices").hidden = !all;
    $("question").enterKeyHint = all ? "next" : "send";
    $("secrecy").textContent = all
      ? "Other people, including moderators, see only the totals on this page. The room's " +
        "operator can find out how you voted, as can anyone who uses your browser or your " +
        "sign-in key."
      : "Other people see only the totals on this page. Anyone who can connect to the nodes " +
        "can list all votes.";
    $("choices-label").textContent = all
      ? `Up to ${CHOICES} choices, one per line. Leave empty for a yes/no poll.`
      : "This room supports only yes/no polls, and only people who are here now can vote.";
  }

  openForm() {
    if (this.on.hasName(() => this.openForm())) $("asking").showModal();
  }

  ask() {
    const ask = {
      question: split($("question").value).join(" ").trim(),
      choices: $("choices").hidden ? [] : split($("choices").value).map(it => it.trim()),
      seconds: Number($("seconds").value),
    };
    $("ask-error").textContent = faultOf(ask);
    if (faultOf(ask) || !this.on.hasName(() => this.ask())) return;
    this.on.act({ ask });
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

  vote(card, choice) {
    if (!this.on.hasName(() => this.vote(card, choice))) return;
    this.lastVoted = card.poll.id;
    this.on.act({ vote: [card.poll.id, choice] });
  }

  onPolls({ open, past }) {
    for (const [id, { element, poll }] of this.cards) {
      if (open.some(it => it.id === id)) continue;
      if (element.contains(document.activeElement)) $("ask").focus();
      element.remove();
      this.cards.delete(id);
      const isClosed = past.some(it => it.id === id);
      if (isClosed) this.closed = id;
      announce(isClosed ? `Poll closed: ${poll.question}` : "A poll has ended.");
    }
    const news = open.filter(poll => !this.cards.has(poll.id));
    for (const poll of open) {
      if (!this.cards.has(poll.id)) {
        const vote = (card, choice) => this.vote(card, choice);
        this.cards.set(poll.id, new Card(poll, { ...this.on, vote }));
        $("open").append(this.cards.get(poll.id).element);
        announce(`Poll opened: ${poll.question}`);
      }
      this.cards.get(poll.id).update(poll);
    }
    $("polls-number").textContent = open.length || "";
    this.drawPast(past);
    $("all-results").hidden = !past.length;
    this.questions = new Map([...open, ...past].map(poll => [poll.id, poll.question]));
    this.forgetHiddenQuestions();
    // A poll that opens after the vote is the one that the room now talks about.
    if (news.some(poll => this.cards.get(poll.id).poll.mine && !poll.answered)) this.lastVoted = null;
    this.draw();
    const waits = poll => this.cards.get(poll.id).canVote;
    this.on.waiting(open.filter(waits), news.filter(poll => waits(poll) && !poll.unchecked));
  }

  /** Draws the last results. Unchanged ones stay, since a button in them may have the focus. */
  drawPast(past) {
    const ids = past.map(poll => poll.id);
    if (ids.join() === this.pastIds.join()) return;
    $("past").replaceChildren(...past.map(it => result(it, this.on)));
    this.pastIds = ids;
  }

  /** Removes hidden polls from all results. An answer with such a poll may still be under way. */
  onHidden(ids) {
    for (const id of ids) {
      this.hidden.add(id);
      $(`result-${id}`)?.remove();
    }
    this.forgetHiddenQuestions();
  }

  forgetHiddenQuestions() {
    for (const id of this.questions.keys()) if (this.hidden.has(id)) this.questions.delete(id);
    removeQuotes(id => this.questions.has(id));
  }

  /** Keeps a counted vote on its card until a report has it. A moderator can delete it later. */
  onVoted([id, choice]) {
    const card = this.cards.get(id);
    if (card && !card.poll.answered) card.counted = choice;
  }

  /** Sets the person's name, and the actions that have no answer yet. */
  setOwn(name, actions) {
    if (name !== this.name) this.cards.forEach(card => delete card.counted);
    Object.assign(this, { name, actions });
    const waiting = ({ ask }) => make("article", { className: "poll" },
      question(ask), make("p", {}, "Your question is queued in this tab until it can be sent."));
    $("asked").replaceChildren(...actions.filter(it => it.ask).map(waiting));
    this.draw();
  }

  draw() {
    this.cards.forEach(card => card.draw(this.actions, Boolean(this.name)));
    this.drawFront();
  }

  /** Chooses the one card that a phone shows above the chat: the newest poll that waits for an
   * answer, or else a new result, the vote that was just given, or the reason why there is none. */
  drawFront() {
    const resultOf = id => $("past").children[this.pastIds.indexOf(id)];
    const unseen = [...this.cards.values()].filter(card => !card.isSeen);
    const waiting = unseen.findLast(card => card.canVote)?.element;
    const barred = unseen.findLast(card => card.poll.why)?.element;
    const voted = this.cards.get(this.lastVoted)?.element ?? resultOf(this.lastVoted);
    // A result that came back after the vote would look like the result of that vote.
    if (waiting) this.closed = null;
    // If an older poll replaced the vote at once, the tap would seem to have failed.
    const front = waiting ? voted ?? waiting : resultOf(this.closed) ?? voted ?? barred;
    $("next-poll").hidden = !waiting || front === waiting;
    const former = $("polls").querySelector(".front");
    if (front === former) return;
    former?.classList.remove("front");
    front?.classList.add("front");
  }

  /** Records that the person has seen the polls, so that a phone stops showing them first. */
  markSeen() {
    for (const card of this.cards.values()) card.isSeen = true;
    this.closed = this.lastVoted = null;
    this.drawFront();
  }

  /** Returns the ids of the polls under "All results". */
  reviewed() {
    return [...$("results").children].map(it => it.pollId);
  }

  clearReview() {
    this.question = null;
    $("results").replaceChildren();
    $("earlier-results").hidden = true;
  }

  review(before) {
    this.question = { results: before };
    $("reviewed").textContent = "Waiting for the results…";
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
    $("reviewed").textContent = "";
    for (const poll of past.filter(({ id }) => !$(`result-${id}`) && !this.hidden.has(id))) {
      const marks = { id: `result-${poll.id}`, pollId: poll.id };
      $("results").append(Object.assign(result(poll, this.on), marks));
    }
    $("earlier-results").hidden = next === null;
  }

  /** Forgets the polls of a former log. */
  reset() {
    this.onPolls({ open: [], past: [] });
    this.question = this.lastVoted = null;
    this.hidden.clear();
    $("reviewing").close();
  }
}
