// The panels beside the log: polls, people and locks.

import { colourOf, make } from "./log.js";
import { ofHolder, ofResult, ofTime } from "./texts.js";

const $ = id => document.getElementById(id);

/** The open polls by their id. A card stays the same element, so that it keeps the focus. */
const cards = new Map();

function bar(parts) {
  const total = parts.reduce((sum, part) => sum + part, 0) || 1;
  const pieces = parts.slice(0, -1).map(part => {
    const piece = make("i");
    piece.style.width = `${(100 * part) / total}%`;
    return piece;
  });
  return make("div", { className: "bar", ariaHidden: "true" }, ...pieces);
}

function card(id, onVote) {
  const button = (text, yes) => {
    const button = make("button", { type: "button", textContent: text });
    button.addEventListener("click", () => onVote(id, yes));
    return button;
  };
  const question = make("h3", { dir: "auto" });
  const buttons = make("div", { className: "vote" }, button("Yes", true), button("No", false));
  const [progress, voted, left] = [make("div"), make("span"), make("span")];
  const element = make("article", { className: "poll" }, question, buttons, progress, make("p", {}, voted, left));
  return { element, question, buttons, progress, voted, left };
}

function update(card, poll) {
  card.question.textContent = poll.question;
  card.element.ariaLabel = `Poll: ${poll.question}`;
  const isOpen = poll.mine && poll.answer === null;
  card.element.classList.toggle("open", isOpen);
  card.buttons.hidden = !isOpen;
  card.progress.replaceChildren(bar([poll.voted, poll.asked - poll.voted]));
  const own = poll.answer === null ? "" : ` You: ${poll.answer ? "yes" : "no"}.`;
  card.voted.textContent = `${poll.voted} of ${poll.asked} voted.${own}`;
  card.endsAt = poll.left === null ? null : Date.now() + poll.left;
  tick(card);
}

function tick(card) {
  card.left.textContent = card.endsAt === null ? "" : ofTime(card.endsAt - Date.now());
}

setInterval(() => cards.forEach(tick), 500);

export function showPolls({ open, past }, onVote) {
  for (const [id, { element }] of cards) {
    if (open.some(poll => poll.id === id)) continue;
    element.remove();
    cards.delete(id);
  }
  for (const poll of open) {
    if (!cards.has(poll.id)) {
      cards.set(poll.id, card(poll.id, onVote));
      $("open").append(cards.get(poll.id).element);
    }
    update(cards.get(poll.id), poll);
  }
  $("past").replaceChildren(...past.map(poll => {
    const question = make("h3", { textContent: poll.question, dir: "auto" });
    const result = make("p", { textContent: ofResult(poll) });
    return make("article", {}, question, bar([poll.yes, poll.no, poll.abstained]), result);
  }));
}

export function showPeople({ count, names }, me) {
  $("people-count").textContent = count;
  $("people-number").textContent = count;
  const items = names.map(name => {
    const text = name === me ? `${name} (you)` : name;
    return make("li", { className: colourOf(name), textContent: text, dir: "auto" });
  });
  const more = count - names.length;
  if (more > 0) items.push(make("li", { className: "soft", textContent: `${more} more` }));
  $("names").replaceChildren(...items);
}

/** Reports the services that do not answer, and hides their counts, which may be old. */
export function showSilence({ polls, locks }) {
  $("polls-silence").hidden = !polls;
  $("locks-silence").hidden = !locks;
  $("ask").disabled = polls;
  $("people-count").hidden = $("people-number").hidden = polls;
  $("locks-count").hidden = $("locks-number").hidden = locks;
}

export function showLocks(locks) {
  $("locks-count").textContent = `${locks.length} held`;
  $("locks-number").textContent = locks.length;
  $("held").replaceChildren(...locks.map(lock => make("li", {},
    make("b", { textContent: lock.name, dir: "auto" }),
    make("span", { className: "token", textContent: `token ${lock.token}` }),
    make("span", { textContent: ofHolder(lock), dir: "auto" }))));
}
