// The log as the reader sees it: a range of slots without gaps, and below it the own lines that
// wait. The range ends at the newest line, unless the reader has gone to a line far back.

import { $, badge, button, focusableIfScrolls, isTyping, make, person } from "./dom.js";
import { day, moment, time } from "./texts.js";
import { learnNames, words } from "./words.js";

/** The maximum number of lines in the document. Older ones can be loaded again. */
const LINES = 3000;

const [frame, list] = [$("log"), $("lines")];

/** The line that each item shows: `slot`, `name`, `text`, and what else the log has of it. */
const lineOf = new WeakMap();

/** Returns a line of the gateway as an object. */
export const toLine = ([slot, name, text, time, claim, moderator]) =>
  ({ slot, name, text, time, claim, moderator });

/** Returns the name of a line's author, after the mark of a moderator if the line has one. */
export const author = ({ name, moderator }) => [...badge(moderator), person(name)];

export function stamp(ms, format = time) {
  const dateTime = new Date(ms).toISOString();
  return make("time", { dateTime, title: moment(ms), textContent: format(ms) });
}

export class Log {
  /** `on.hide` is called with a line that the reader wants to hide, and `on.scroll` when the reader
   * has moved. */
  constructor(on) {
    this.on = on;
    this.reader = { name: "", mayHide: () => false };
    /** The first slot that the reader has not seen, if the marker shows. */
    this.unread = null;
    this.restart(null);
    /** The slot below which the history is cut. */
    this.begins = 0;
    // A poll or a keyboard on the screen can make the log shorter.
    let wasAtEnd = true;
    frame.addEventListener("scroll", () => {
      wasAtEnd = this.isAtEnd();
      on.scroll();
    });
    new ResizeObserver(() => wasAtEnd && this.goToEnd()).observe(frame);
    frame.addEventListener("keydown", event => this.onKey(event));
    list.addEventListener("focusin", event => this.select(event.target.closest("li")));
  }

  /** Removes all lines. The next ones must touch this slot; with `null`, any will do. */
  restart(slot) {
    list.replaceChildren();
    /** The log shows all lines in `first..next`. */
    this.first = this.next = slot;
    $("older").hidden = $("begins").hidden = $("empty").hidden = true;
  }

  covers(slot) {
    return this.first !== null && this.first <= slot && slot < this.next;
  }

  /** Whether the log is scrolled to the end of its range. */
  isAtEnd() {
    return frame.scrollHeight - frame.scrollTop - frame.clientHeight < 40;
  }

  goToEnd() {
    frame.scrollTop = frame.scrollHeight;
  }

  /** Changes the document, and stays at the end of the log if the reader is there. */
  change(how) {
    const isAtEnd = this.isAtEnd();
    how();
    if (isAtEnd) this.goToEnd();
  }

  /** Adds the lines in `from..to`, unless that leaves a gap. Only `isLive` lines are read out by a
   * screen reader, and make the log scroll. */
  add(from, to, lines, isLive) {
    if (this.first === null) this.first = this.next = from;
    if (from > this.next || to < this.first) return;
    if (!isLive || !list.firstChild) this.mute();
    learnNames(lines.map(line => line.name));
    const items = test => lines.filter(test).map(line => this.item(line));
    const [older, newer] = [items(it => it.slot < this.first), items(it => it.slot >= this.next)];
    const [top, isAtEnd] = [list.querySelector("li[id]"), this.isAtEnd()];
    // The top line loses its head if it joins an older line, so only its bottom edge stays in place.
    const offset = () => top?.getBoundingClientRect().bottom ?? 0;
    const before = offset();
    this.first = Math.min(this.first, from);
    this.next = Math.max(this.next, to);
    list.prepend(...older);
    list.append(...newer);
    if (isLive && isAtEnd) this.trim();
    for (const item of [...older, top, ...newer]) if (item?.isConnected) this.separate(item);
    this.showStart();
    if (isAtEnd && (isLive || !top)) this.goToEnd();
    else frame.scrollTop += offset() - before;
  }

  /** Removes the lines below a slot, where retention has cut the history. */
  cut(slot) {
    this.begins = slot;
    this.remove(line => line.slot < slot);
    this.change(() => this.showStart());
  }

  /** Offers older lines, or says why there are none. */
  showStart() {
    $("older").hidden = this.first === null || this.first <= this.begins;
    $("begins").hidden = !$("older").hidden || !this.begins;
    if (this.first !== null || this.begins) this.showIfEmpty();
  }

  showIfEmpty() {
    $("empty").hidden = !$("older").hidden || !this.isEmpty();
  }

  isEmpty() {
    return list.querySelector("li[id]") === null;
  }

  /** Keeps a screen reader from reading out the changes of this moment. */
  mute() {
    frame.ariaBusy = "true";
    frame.ariaLive = "off";
    clearTimeout(this.muted);
    this.muted = setTimeout(() => { frame.ariaBusy = frame.ariaLive = null; }, 200);
  }

  trim() {
    if (list.childElementCount <= LINES) return;
    while (list.childElementCount > LINES || !list.firstChild.id) list.firstChild.remove();
    this.first = Number(list.firstChild.id);
    this.separate(list.firstChild);
  }

  item(line) {
    const item = make("li", { id: line.slot, tabIndex: -1 }, this.row(line));
    lineOf.set(item, line);
    return item;
  }

  row(line) {
    const { slot, text } = line;
    const link = make("a", { className: "slot", href: `#${slot}`, tabIndex: -1 }, slot);
    link.title = "Link to this message";
    const head = make("p", { className: "head" }, ...author(line));
    if (line.time) head.append(" ", stamp(line.time));
    const body = words(text, this.reader.name);
    if (text.length > 100 || text.includes("\n")) focusableIfScrolls(body);
    const row = make("div", { className: "line" }, link, head, body);
    row.classList.toggle("mentions", body.querySelector("mark") !== null);
    if (this.reader.mayHide(line)) {
      const hide = button("plain hide", "Hide", () => this.on.hide(line));
      row.append(Object.assign(hide, { tabIndex: -1, ariaLabel: `Hide message ${slot}` }));
    }
    return row;
  }

  /** Puts the day and the unread marker above a line if they begin there, and joins the line to the
   * previous one if that has the same name and minute. */
  separate(item) {
    let above = item.previousSibling;
    while (above && !above.id) above = above.previousSibling;
    const [line, previous] = [lineOf.get(item), lineOf.get(above)];
    const rules = [];
    if (line.time && !(previous?.time && day(previous.time) === day(line.time))) {
      rules.push(make("p", { className: "rule day" }, day(line.time)));
    }
    const from = previous ? previous.slot + 1 : this.first;
    if (this.unread !== null && from <= this.unread && this.unread <= line.slot) {
      rules.push(make("p", { className: "rule unread" }, "New"));
    }
    while (item.firstChild !== item.lastChild) item.firstChild.remove();
    item.prepend(...rules);
    const minute = it => Math.floor((it.time ?? 0) / 60_000);
    const isSameAuthor = ["name", "claim", "moderator"].every(key => previous?.[key] === line[key]);
    const isSame = isSameAuthor && minute(previous) === minute(line);
    item.classList.toggle("joined", isSame && !rules.length && above === item.previousSibling);
  }

  /** Returns the first item at or after a slot. */
  itemFrom(slot) {
    return [...list.children].find(item => item.id && Number(item.id) >= slot);
  }

  /** Moves the unread marker to the first line at or after a slot. */
  mark(slot) {
    if (slot === this.unread) return;
    this.unread = slot;
    const items = [list.querySelector(".unread")?.parentNode, slot !== null && this.itemFrom(slot)];
    this.change(() => items.forEach(item => item && this.separate(item)));
  }

  /** Draws the lines for this reader: mentions of the name, and buttons where `mayHide` allows. */
  setReader(name, mayHide) {
    this.reader = { name: name ?? "", mayHide };
    this.mute();
    this.change(() => list.querySelectorAll("li[id]").forEach(item => this.redraw(item)));
  }

  redraw(item) {
    const hasFocus = item.contains(document.activeElement);
    item.lastChild.replaceWith(this.row(lineOf.get(item)));
    if (hasFocus) item.focus({ preventScroll: true });
  }

  /** Removes the lines for which `isHidden` is true. */
  remove(isHidden) {
    const items = [...list.querySelectorAll("li[id]")];
    const gone = new Set(items.filter(item => isHidden(lineOf.get(item))));
    if (!gone.size) return;
    if (gone.has(document.activeElement?.closest("li"))) frame.focus();
    this.change(() => {
      gone.forEach(item => item.remove());
      items.forEach((item, at) => !gone.has(item) && gone.has(items[at - 1]) && this.separate(item));
      this.showIfEmpty();
    });
  }

  note(text) {
    const item = make("li", { className: "note" }, make("p", { className: "rule" }, text));
    this.change(() => list.append(item));
  }

  showWaiting(lines, isStuck) {
    const items = lines.map(({ name, text }) => {
      const dots = make("span", { className: "slot", ariaHidden: "true" }, "···");
      const state = make("em", {}, isStuck ? "queued" : "sending");
      const head = make("p", { className: "head" }, person(name), " ", state);
      return make("li", { className: "line waits" }, dots, head, words(text, this.reader.name));
    });
    this.change(() => $("waiting").replaceChildren(...items));
  }

  /** Marks the lines in these slots, whose hiding has no answer yet. */
  showHiding(slots) {
    for (const item of list.querySelectorAll(".hiding")) item.classList.remove("hiding");
    for (const slot of slots) $(slot)?.classList.add("hiding");
  }

  /** Scrolls to the first line at or after a slot. Returns its item, if there is one. */
  show(slot, block) {
    const item = this.itemFrom(slot);
    (item ?? list.lastChild)?.scrollIntoView({ block });
    return item;
  }

  /** Highlights the line of a link. Returns false if the slot has no line. */
  highlight(slot) {
    list.querySelector(".linked")?.classList.remove("linked");
    this.show(slot, "center");
    $(slot)?.classList.add("linked");
    if (!isTyping()) $(slot)?.focus({ preventScroll: true });
    return $(slot) !== null;
  }

  /** Lets the tabulator reach the controls of this line only, so that it crosses the log quickly. */
  select(item) {
    const controls = it => it?.querySelectorAll(".slot, .hide") ?? [];
    for (const control of controls(this.selected)) control.tabIndex = -1;
    for (const control of controls(item)) control.tabIndex = 0;
    this.selected = item;
  }

  onKey(event) {
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step || event.altKey || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    const items = [...list.querySelectorAll("li[id]")];
    const at = items.indexOf(event.target.closest("li"));
    const { bottom } = frame.getBoundingClientRect();
    const lastInSight = () => items.findLast(item => item.getBoundingClientRect().top < bottom);
    (at < 0 ? lastInSight() : items[at + step])?.focus();
  }
}
