// The search: it goes backwards through the log, one page at a time.

import { $, focusableIfScrolls, make, onSubmit } from "./dom.js";
import { author, stamp } from "./log.js";
import { split } from "./session.js";
import { counted, dated } from "./texts.js";
import { words } from "./words.js";

/** The search pauses after this number of further results, or of pages. */
const STEP = { lines: 20, pages: 50 };

export class Search {
  /** `on.send` sends a message, `on.visible` returns the lines of a message that are not hidden,
   * and `on.go` is called with the slot that the person has chosen. */
  constructor(on) {
    this.on = on;
    this.reset();
    $("search").onclick = () => $("searching").showModal();
    $("further").onclick = () => this.goOn();
    onSubmit("searching-form", () => {
      this.reset();
      this.text = split($("query").value).join(" ").trim();
      if (this.text) this.goOn();
    });
  }

  reset() {
    this.text = "";
    /** The slot before which the search goes on; null for the end of the log. */
    this.before = null;
    /** The lowest slot among the results. */
    this.first = Infinity;
    /** The results and pages that remain until the next pause; null during a pause. */
    this.left = null;
    $("found").replaceChildren();
    $("searched").textContent = "";
    $("further").hidden = true;
  }

  goOn() {
    if (this.left) return;
    this.left = { ...STEP };
    $("searched").textContent = "Searching…";
    this.resume();
  }

  /** Asks for the next page, also again on a new connection. */
  resume() {
    if (this.left) this.on.send({ search: { text: this.text, before: this.before } });
  }

  onFound({ text, before, lines, next }) {
    if (!this.left || text !== this.text || before !== this.before) return;
    const found = this.on.visible(lines);
    $("found").append(...found.map(line => this.item(line)));
    this.first = found.at(-1)?.slot ?? this.first;
    this.before = next;
    this.left = { lines: this.left.lines - found.length, pages: this.left.pages - 1 };
    if (next !== null && this.left.lines > 0 && this.left.pages > 0) {
      this.resume();
      return;
    }
    this.left = null;
    const range = next === null ? "in the entire history" : `so far (searched back to message ${next})`;
    const matches = counted($("found").childElementCount, "message");
    $("searched").textContent = `Found ${matches} ${range}.`;
    $("further").hidden = next === null;
  }

  item(line) {
    const { slot, text, time } = line;
    const link = make("a", { href: `#${slot}` }, time ? stamp(time, dated) : `message ${slot}`);
    link.onclick = () => {
      $("searching").close();
      this.on.go(slot);
    };
    const head = make("p", { className: "head" }, ...author(line), " ", link);
    const body = words(text);
    focusableIfScrolls(body);
    return make("li", { line }, head, body);
  }

  /** Removes the results for which `isHidden` is true. */
  remove(isHidden) {
    for (const item of [...$("found").children]) if (isHidden(item.line)) item.remove();
  }
}
