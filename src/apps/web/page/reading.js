// The place of the reader in the log: earlier and later lines, links to lines, and unread lines.

import { $ } from "./dom.js";
import { Log, toLine } from "./log.js";
import { dismiss, notify } from "./status.js";
import { browser } from "./storage.js";
import { counted } from "./texts.js";

/** The time within which the first lines usually come. */
const FIRST_LINES = 300;

/** The maximum number of unread lines that leave the count again if they are hidden. */
const UNSEEN = 3000;

/** The number of newest lines that the page keeps while the reader is far back. */
const TAIL = 200;

/** Returns the slot that the address names, or null. */
const linked = () => (/^#\d{1,16}$/.test(location.hash) ? Number(location.hash.slice(1)) : null);

export class Reading {
  /** `on.send` sends a message, `on.hide` is called with a line that the reader wants to hide,
   * `on.unread` with lines of others that are new to the reader, and `on.change` when `count` may
   * have changed. */
  constructor(on) {
    this.on = on;
    this.log = new Log({ hide: on.hide, scroll: () => this.look() });
    this.reset(browser.get("read")?.slot ?? null);
    $("older").onclick = () => this.ask({ older: this.log.first });
    $("newer").onclick = () => this.ask({ newer: this.log.next });
    $("newest").onclick = () => {
      this.goToNewest();
      $("text").focus({ preventScroll: true });
    };
    addEventListener("hashchange", () => linked() !== null && this.goToLine(linked()));
    for (const kind of ["wheel", "pointerdown", "keydown"]) {
      $("log").addEventListener(kind, () => { this.opening = null; }, { passive: true });
    }
  }

  /** Forgets the log. `seen` is the first slot that the reader has not seen, if that is known. */
  reset(seen) {
    this.log.begins = 0;
    /** The gateway has sent all new lines below `end`; there are none in `quiet..end`. */
    this.end = this.quiet = null;
    /** The end of the log when the page connected. The lines below it come in several messages. */
    this.backlogEnd = null;
    /** All lines in `first..end`. The way back to them needs no answer, so it works in an outage. */
    this.tail = { first: Infinity, lines: [] };
    this.seen = seen;
    /** The number of lines that came while the reader did not look, and the newest of them. */
    this.count = 0;
    this.unseen = [];
    /** The slots of hidden lines. An answer with such a line may still be under way. */
    this.hidden = new Set();
    /** For each author whose lines are all hidden, the slot before which they are. */
    this.removed = new Map();
    /** The question without an answer, the place that it is for, and the place of the opening. */
    this.question = this.nextQuestion = this.target = this.opening = null;
    this.log.restart(null);
    this.log.mark(null);
  }

  /** Returns the lowest slot of any line that this part of the page holds. */
  first() {
    return Math.min(this.log.first ?? Infinity, this.tail.first);
  }

  /** Removes the lines below a slot, where retention has cut the history. */
  onCut(slot) {
    this.log.cut(slot);
    this.tail.lines = this.tail.lines.filter(line => line.slot >= slot);
  }

  /** Returns the lines of a message that are not hidden. */
  visible(lines) {
    return lines.map(toLine).filter(line => !this.isHidden(line));
  }

  isHidden({ slot, name, claim }) {
    return this.hidden.has(slot) || slot < this.removed.get(claim ?? name);
  }

  /** Handles the slots of hidden lines, and authors whose lines before a slot are hidden. */
  onHidden(slots, authors) {
    for (const slot of slots) this.hidden.add(slot);
    for (const [author, before] of authors) {
      this.removed.set(author, Math.max(before, this.removed.get(author) ?? 0));
    }
    this.log.remove(line => this.isHidden(line));
    this.tail.lines = this.tail.lines.filter(line => !this.isHidden(line));
    const unseen = this.unseen.filter(line => !this.isHidden(line));
    this.count -= this.unseen.length - unseen.length;
    this.unseen = unseen;
    this.askIfAllHidden();
    this.look();
  }

  /** Whether the log goes on with each new line. */
  isLive() {
    return this.end === null || this.log.next >= this.end;
  }

  /** Whether the reader sees each new line. */
  isFollowing() {
    const isShown = !document.hidden && getComputedStyle($("log")).visibility === "visible";
    return isShown && this.isLive() && this.log.isAtEnd();
  }

  /** Handles the end of the backlog. The first one holds, so lines during a reconnect are new. */
  onBacklog(end) {
    this.backlogEnd ??= end;
  }

  /** Handles the lines in `first..next`. Neither the backlog nor those of `reader` are counted. */
  onLines(first, next, news, reader) {
    const [lines, isFirst] = [this.visible(news), this.end === null];
    const ofOthers = lines.filter(it => it.name !== reader);
    const unseen = this.isFollowing() ? [] : ofOthers.filter(it => it.slot >= this.backlogEnd);
    const leavesBacklog = this.end <= this.backlogEnd && next > this.backlogEnd;
    this.on.unread(ofOthers.filter(it => it.slot >= this.seen));
    if (isFirst || first > this.end) {
      // More lines came than anybody could read: the log begins anew, unless somebody reads it.
      if (this.isLive() && this.log.isAtEnd()) this.log.restart(null);
      this.quiet = first;
      this.tail = { first, lines: [] };
    }
    this.tail.lines.push(...lines);
    const dropped = this.tail.lines.splice(0, this.tail.lines.length - TAIL);
    if (dropped.length) this.tail.first = dropped.at(-1).slot + 1;
    if (news.length) this.quiet = news.at(-1)[0] + 1;
    const isLive = this.isLive();
    this.end = Math.max(this.end, next);
    this.log.add(first, next, lines, isLive);
    if (isFirst) {
      this.open(first);
      this.askIfAllHidden();
    } else if (this.opening && !this.target && lines[0]?.slot < this.backlogEnd) {
      // The next part of the backlog must not move the page from the place at which it has opened.
      this.arrive(this.opening);
    }
    if (leavesBacklog && !this.target) this.dropMarkerOfReadBacklog();
    if (unseen.length) {
      if (this.count === 0) this.log.mark(unseen[0].slot);
      this.count += unseen.length;
      this.unseen = [...this.unseen, ...unseen].slice(-UNSEEN);
    }
    this.look();
  }

  /** Opens the room at the line of the address, or else at the first unread line. */
  open(first) {
    const slot = linked() ?? this.seen;
    this.log.mark(this.seen);
    this.opening = { slot: slot ?? Infinity, isLink: linked() !== null };
    if (this.opening.isLink || (slot !== null && slot < first)) this.go(this.opening);
    else this.arrive(this.opening);
  }

  /** Removes the unread marker of the opening, unless the backlog has an unread line. */
  dropMarkerOfReadBacklog() {
    const marked = $("lines").querySelector("li:has(.unread)");
    if (!marked || Number(marked.id) >= this.backlogEnd) this.log.mark(null);
  }

  goToLine(slot) {
    this.opening = null;
    if (this.end !== null) this.go({ slot, isLink: true });
  }

  go(place) {
    this.target = this.log.covers(place.slot) ? null : place;
    if (this.target) this.ask({ around: place.slot });
    else this.arrive(place);
  }

  arrive({ slot, isLink }) {
    if (!isLink) {
      if (slot < this.end) this.log.show(slot, "start");
    } else if (this.log.highlight(slot)) {
      dismiss("link");
    } else if (slot < this.log.begins) {
      notify(`Message ${slot} was removed along with the room's older history.`, { topic: "link" });
    } else {
      notify(`Message ${slot} was not found. It may have been hidden.`, { topic: "link" });
    }
  }

  /** Ends the visit of an older line, and the unread marker. */
  goToNewest() {
    this.target = this.opening = null;
    if (linked() !== null) history.replaceState(null, "", location.pathname + location.search);
    this.log.mark(null);
    if (!this.isLive()) {
      this.log.restart(null);
      this.log.add(this.tail.first, this.end, this.tail.lines, false);
      this.askIfAllHidden();
    }
    this.log.goToEnd();
    this.look();
  }

  /** Asks for lines. The gateway answers one question at a time, so a second one waits. */
  ask(question) {
    if (!this.question) this.on.send(question);
    else this.nextQuestion = question;
    this.question ??= question;
    this.drawButtons();
  }

  /** Repeats the open question on a new connection. */
  resume() {
    if (this.question) this.on.send(this.question);
  }

  /** Asks whether the log is empty, since the gateway sends nothing of such a log by itself. */
  askIfEmpty() {
    setTimeout(() => this.end === null && this.on.send({ newer: 0 }), FIRST_LINES);
  }

  /** Asks for earlier lines if the log shows none, as after the cleanup of a flood. */
  askIfAllHidden() {
    const { log } = this;
    if (!this.question && log.isEmpty() && log.first > log.begins) this.ask({ older: log.first });
  }

  /** Handles an answer of this kind: `older`, `newer` or `around`. */
  onAnswer(kind, [from, to, lines]) {
    const { log, target, question, nextQuestion } = this;
    if (this.end === null) {
      if (kind === "newer" && !lines.length) log.showIfEmpty();
      return;
    }
    const isTarget = kind === "around" && target && target.slot === question?.around;
    // The range of an answer may end beyond the log, or before slots that are known to be empty.
    const next = to < this.quiet ? to : Math.max(this.end, (lines.at(-1)?.[0] ?? -1) + 1);
    if (isTarget && (from > log.next || next < log.first) && from < this.end) log.restart(null);
    if (kind !== "around" || isTarget) log.add(from, next, this.visible(lines), false);
    if (isTarget) {
      this.target = null;
      this.arrive(target);
    }
    if (question && kind in question) {
      this.question = this.nextQuestion = null;
      if (nextQuestion) this.ask(nextQuestion);
    }
    this.look();
  }

  /** Shows the first unread line to a reader who comes back to the tab. */
  onVisible() {
    if (this.count && this.isFollowing()) this.log.show(this.log.unread, "start");
    this.look();
  }

  /** Records how far the reader has read, and offers the way to the newest lines. */
  look() {
    if (this.end !== null && this.isFollowing() && !this.target) {
      this.count = 0;
      this.unseen = [];
      this.seen = Math.max(this.seen, this.end);
    }
    this.drawButtons();
    this.on.change();
  }

  drawButtons() {
    const asked = { ...this.question, ...this.nextQuestion };
    for (const [kind, word] of [["older", "earlier"], ["newer", "later"]]) {
      const text = kind in asked ? `Waiting for ${word} messages…` : `Show ${word} messages`;
      // The buttons are part of the log, whose changes a screen reader reads out.
      if ($(kind).textContent !== text) $(kind).textContent = text;
    }
    $("newer").hidden = this.isLive();
    $("newest").hidden = this.isLive() && this.log.isAtEnd();
    const label = this.count ? counted(this.count, "new message") : "Latest messages";
    $("newest").textContent = `${label} ↓`;
  }
}
