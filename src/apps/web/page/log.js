// The log of the room: decided lines, notes, and at the end the own lines that wait.

const COLOURS = 6;

/** The maximum number of lines in the document. Older ones can be loaded again. */
const LINES = 5000;

export function make(name, properties, ...children) {
  const element = Object.assign(document.createElement(name), properties);
  element.append(...children);
  return element;
}

/** A name has the same colour on every page. */
export function colourOf(name) {
  let sum = 0;
  for (const char of name) sum = (sum * 31 + char.codePointAt(0)) % 9973;
  return `n${1 + (sum % COLOURS)}`;
}

const author = name => make("b", { className: colourOf(name), textContent: name, dir: "auto" });
const words = text => make("span", { className: "text", textContent: text, dir: "auto" });

function line([slot, name, text]) {
  const link = make("a", { className: "slot", href: `#${slot}`, textContent: slot });
  return make("li", { id: slot }, link, author(name), words(text));
}

export class Log {
  constructor(frame, list, older) {
    Object.assign(this, { frame, list, older });
    /** The first slot that is shown. */
    this.first = null;
    this.waiting = [];
    // A poll or a keyboard on the screen can make the log shorter.
    let wasAtEnd = true;
    frame.addEventListener("scroll", () => { wasAtEnd = this.isAtEnd(); });
    new ResizeObserver(() => { if (wasAtEnd) this.goToEnd(); }).observe(frame);
  }

  isAtEnd() {
    const { scrollHeight, scrollTop, clientHeight } = this.frame;
    return scrollHeight - scrollTop - clientHeight < 40;
  }

  goToEnd() {
    this.frame.scrollTop = this.frame.scrollHeight;
  }

  /** Changes the list, and stays at its end if the reader is there. */
  change(how) {
    const isAtEnd = this.isAtEnd();
    how();
    if (isAtEnd) this.goToEnd();
    return isAtEnd;
  }

  append(from, lines) {
    this.first ??= from;
    const isAtEnd = this.change(() => this.add(...lines.map(line)));
    if (isAtEnd) this.trim();
    this.older.hidden = this.first === 0;
  }

  /** Removes all lines but those that wait. */
  restart() {
    this.list.replaceChildren(...this.waiting);
    this.first = null;
  }

  note(text) {
    const item = make("li", { className: "note" }, make("p", { textContent: text }));
    this.change(() => this.add(item));
  }

  add(...items) {
    const place = this.waiting[0];
    if (place) place.before(...items);
    else this.list.append(...items);
  }

  /** Shows older lines, and leaves the reader at the same one. */
  prepend(from, to, lines) {
    const { frame, first } = this;
    if (first === null || first <= from || first > to) return;
    const below = frame.scrollHeight - frame.scrollTop;
    // A screen reader reads out new lines only.
    frame.ariaBusy = "true";
    this.list.prepend(...lines.filter(([slot]) => slot < first).map(line));
    frame.scrollTop = frame.scrollHeight - below;
    requestAnimationFrame(() => { frame.ariaBusy = "false"; });
    this.first = from;
    this.older.hidden = from === 0;
  }

  trim() {
    const excess = this.list.children.length - LINES;
    if (excess <= 0) return;
    for (const item of [...this.list.children].slice(0, excess)) item.remove();
    const first = [...this.list.children].find(item => item.id);
    this.first = Number(first.id);
  }

  showWaiting(lines, isStuck) {
    const state = isStuck ? "waits" : "on its way";
    const items = lines.map(({ name, text }) => {
      const dots = make("span", { className: "slot", textContent: "···", ariaHidden: "true" });
      const item = make("li", { className: "waits" }, dots, author(name), words(text));
      item.lastChild.append(make("em", { textContent: state }));
      return item;
    });
    this.change(() => {
      for (const item of this.waiting) item.remove();
      this.list.append(...items);
      this.waiting = items;
    });
  }

  /** Goes to the line in this slot. Returns false if it is not shown. */
  go(slot) {
    const item = document.getElementById(slot);
    this.list.querySelector(".linked")?.classList.remove("linked");
    item?.classList.add("linked");
    item?.scrollIntoView({ block: "center" });
    return Boolean(item);
  }
}
