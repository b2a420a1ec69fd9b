// One poll over the whole window, for a projector. It shows nothing of the person's own vote.

import { $, make } from "./dom.js";
import { askedBy, closeButton } from "./polls.js";
import { choicesOf, ofResult, ofTime, ofVotes, shares } from "./texts.js";

/** The factor by which the text shrinks until the poll fits, and the maximum number of steps. */
const [SHRINK, STEPS] = [0.94, 25];

/** Returns the row of a choice. The nodes reveal the counts only when the poll is closed. */
function row(poll, choice, at) {
  const element = make("li", {}, make("bdi", {}, choice));
  if (!poll.counts) return element;
  const share = shares(poll)[at];
  element.append(make("b", {}, `${Math.round(share)}%`), make("span", {}, poll.counts[at]));
  element.style.setProperty("--share", `${share}%`);
  return element;
}

/** Shrinks the text until the whole poll is in sight, since nobody scrolls a projector. */
function fit() {
  const frame = $("projected");
  for (let step = 0; step < STEPS; step += 1) {
    frame.style.setProperty("--scale", SHRINK ** step);
    if (frame.scrollHeight <= frame.clientHeight) return;
  }
}

export class Projector {
  /** `on.send` sends a message, `on.act` submits an action, and `on.opened` is called when the
   * dialog needs its invitation. */
  constructor(on) {
    this.on = on;
    /** The id of the chosen poll; null while the dialog is closed. */
    this.id = null;
    /** The chosen poll; null while the gateway does not report it. */
    this.poll = null;
    /** The sentence about an outage of the room's nodes, or of the connection; empty if none. */
    this.outage = "";
    this.arePollsSilent = false;
    /** The person's actions that have no answer yet. */
    this.waiting = [];
    this.close = closeButton("quiet", () => on.act({ close: this.id }));
    $("projector-buttons").prepend(this.close);
    $("projecting").addEventListener("close", () => {
      if ($("projecting").open) return;
      this.id = null;
      this.draw(null);
    });
    new ResizeObserver(fit).observe($("projecting"));
    setInterval(() => this.tick(), 500);
  }

  open(poll) {
    this.id = poll.id;
    $("projecting").showModal();
    this.draw(poll);
    this.drawOutage();
    this.on.opened();
  }

  onPolls({ open, past }) {
    const poll = [...open, ...past].find(it => it.id === this.id);
    if (poll) {
      this.draw(poll);
    } else if (this.poll && !this.poll.counts) {
      // The poll is hidden, or its result is not among the last ones.
      this.draw(null);
      this.resume();
    }
  }

  /** Asks for the result of a poll that has left the reports, also again on a new connection. */
  resume() {
    if (this.id !== null && !this.poll) this.on.send({ results: this.id + 1 });
  }

  onResults({ past }) {
    const poll = past.find(it => it.id === this.id);
    if (poll) this.draw(poll);
  }

  onHidden(ids) {
    if (ids.includes(this.id)) $("projecting").close();
  }

  onOutage(outage) {
    this.outage = outage;
    this.drawOutage();
  }

  setWaiting(actions) {
    this.waiting = actions;
    this.drawOutage();
  }

  onSilent({ polls }) {
    this.arePollsSilent = polls;
    this.drawOutage();
  }

  /** Repeats the warning of the room, which the dialog covers. A countdown would suggest that votes
   * are still counted, so it is hidden meanwhile. */
  drawOutage() {
    const outage =
      this.outage || (this.arePollsSilent ? "The poll service is not responding." : "");
    // The audience must not see other queued moderation, which may name a classmate.
    const queued = this.waiting.some(it => it.close === this.id)
      ? "The poll will close after the outage, so queued votes may not count."
      : "Queued votes count only if the poll is still open after the outage.";
    const text = outage && `${outage} ${queued}`;
    if (text === $("projected-outage").textContent) return;
    $("projected-outage").textContent = text;
    $("projected-outage").hidden = !outage;
    $("projected-time").hidden = Boolean(outage);
    fit();
  }

  draw(poll) {
    const isOpen = poll !== null && !poll.counts;
    this.poll = poll;
    this.endsAt = isOpen && poll.left !== null ? Date.now() + poll.left : null;
    $("projected-question").textContent = poll?.question ?? "The poll has ended.";
    $("projected-asker").replaceChildren(poll ? askedBy(poll) : "");
    $("projected-choices").replaceChildren(...poll ? choicesOf(poll).map((it, at) => row(poll, it, at)) : []);
    const describe = isOpen ? ofVotes : ofResult;
    $("projected-votes").textContent = poll ? describe({ ...poll, closed: null }) : "";
    $("projected-rule").hidden = !isOpen;
    this.close.hidden = !isOpen;
    this.close.classList.toggle("for-moderators", !poll?.closable);
    this.tick();
    fit();
  }

  tick() {
    $("projected-time").textContent = this.endsAt ? ofTime(this.endsAt - Date.now()) : "";
  }
}
