// The state of the connection and of the nodes, and notices for the person.

import { $, button, focusableIfScrolls, make } from "./dom.js";
import { browser } from "./storage.js";
import { ofNodes, ofQueue, ofRefusal, ofSilence, time } from "./texts.js";

/** The time after which a lost connection shows. Most often, the next attempt succeeds earlier. */
const GRACE = 1000;

/** The time for which a success shows, and for which an announcement stays. */
const SUCCESS = 5000;

const WAITS = "Messages and votes are queued in this tab and will be sent automatically.";

/** Changes a text only if it differs, since a screen reader reads out each change. */
function write(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text;
}

export class Status {
  /** `onChange` is called when the value of `isStuck` may have changed. */
  constructor(onChange) {
    this.onChange = onChange;
    this.state = { nodes: [], waiting_since: null };
    this.lostAt = this.cause = null;
    this.isLost = false;
    focusableIfScrolls($("alerts"));
    $("show-nodes").onclick = () => {
      browser.set("nodes", browser.get("nodes") ? null : true);
      this.draw();
    };
  }

  isStuck() {
    return this.isLost || this.state.waiting_since !== null;
  }

  /** Returns the sentence that says since when nothing is decided; empty while all is well. */
  outage() {
    if (this.isLost) return `No connection since ${time(this.lostAt)}.`;
    return this.state.waiting_since === null ? "" : ofSilence(this.state);
  }

  onState(state) {
    this.state = state;
    this.draw();
  }

  onLost() {
    if (this.lostAt !== null) return;
    this.lostAt = Date.now();
    this.timer = setTimeout(() => {
      this.isLost = true;
      this.draw();
    }, GRACE);
  }

  /** Handles the HTTP answer that explains a lost connection; `null` if there was none. */
  onRefused(answer) {
    if (this.lostAt === null) return;
    this.cause = answer && ofRefusal(answer);
    this.draw();
  }

  onConnected() {
    if (this.lostAt === null) return;
    clearTimeout(this.timer);
    this.lostAt = this.cause = null;
    this.isLost = false;
    this.draw();
  }

  draw() {
    const { isLost, state } = this;
    const dot = runs => make("i", { className: runs && !isLost ? "" : "off" });
    $("dots").replaceChildren(...state.nodes.map(dot));
    const cause = isLost ? this.cause : state.trouble;
    const isShown = browser.get("nodes") || this.isStuck() || cause || !state.nodes.every(Boolean);
    const nodes = isLost ? "No connection." : ofNodes(state.nodes, this.isStuck());
    write("state", isShown ? nodes : "");
    $("dots").hidden = !isShown;
    write("show-nodes", browser.get("nodes") ? "Hide node status" : "Show node status");
    $("silence").hidden = !this.isStuck() && !cause;
    write("since", this.outage());
    write("cause", cause ?? WAITS);
    this.onChange();
  }
}

/** Lists actions that wait for the end of an outage, in the room and in the moderator's dialog. */
export function showQueue(actions) {
  const text = ofQueue(actions);
  for (const element of document.querySelectorAll(".queue")) {
    if (element.textContent !== text) Object.assign(element, { textContent: text, hidden: !text });
  }
}

/** Shows a notice until the person dismisses it. It replaces the notice with the same `topic`. With
 * an `action`, it has a button of that name, which calls `onAction`. A text that quotes a poll has a
 * `quote`: the id of that `poll`, and the text `without` its question. */
export function notify(text, { topic = text, action, onAction, quote } = {}) {
  dismiss(topic);
  const notice = make("p", { className: "alert", topic, quote }, make("span", {}, text));
  const closing = then => () => {
    notice.remove();
    $("text").focus();
    then?.();
  };
  if (action) notice.append(button("quiet", action, closing(onAction)));
  notice.append(button("quiet", "OK", closing()));
  $("notices").append(notice);
}

/** Removes the questions of polls from the notices, unless `isVisible` is true for a poll's id. */
export function removeQuotes(isVisible) {
  for (const notice of $("notices").children) {
    if (!notice.quote || isVisible(notice.quote.poll)) continue;
    notice.firstChild.textContent = notice.quote.without;
    notice.quote = null;
  }
}

/** Confirms a success for a moment. The confirmation needs no answer, and moves nothing. */
export function succeed(text) {
  dismiss("success");
  const notice = make("p", { className: "success", topic: "success" }, text);
  $("notices").append(notice);
  setTimeout(() => notice.remove(), SUCCESS);
}

export function dismiss(topic) {
  [...$("notices").children].find(notice => notice.topic === topic)?.remove();
}

let announcing = null;

/** Has a screen reader read out a change that others see. The text does not stay, since it may quote
 * a poll that is hidden later. */
export function announce(text) {
  $("spoken").textContent = text;
  clearTimeout(announcing);
  announcing = setTimeout(() => $("spoken").replaceChildren(), SUCCESS);
}
