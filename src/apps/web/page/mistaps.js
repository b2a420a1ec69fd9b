// Keeps taps and keys that were meant for something else from taking an action that is final.
//
// A control with the class `final` ignores a tap if a different control was under that spot a moment
// ago. A key that activates a control acts once, even if it is held, or is pressed twice while the
// focus moves on. The page reports each ignored tap and key press.

import { $, button, isTextField, make } from "./dom.js";

/** The time within which two taps or key presses count as a double click. */
const DOUBLE_CLICK = 500;

/** The distance in pixels by which the second tap of a double tap can miss the first. */
const FINGER = 24;

/** The maximum number of former places. It covers half a second of a fast scrolling log. */
const FORMER = 2000;

/** The time for which the report of an ignored input shows. */
const REPORT = 5000;

const BUTTONS = "button, summary, a, label, [type=checkbox]";
const CONTROLS = `${BUTTONS}, input, select, textarea`;

/** The parts of the page that have controls, other than the log and dialogs. */
const PARTS = "header, #alerts, #form, #side";

/** The elements that cut off the controls which are scrolled out of them. */
const FRAMES = "#alerts, #side, #log, #name-list, dialog";

/** The rectangle of each control that is in sight. */
let places = new Map();

/** The rectangles that controls have left, each with its `control` and the time `until`. */
let former = [];

/** The frame request of a measurement that is due. */
let request = null;

/** The last accepted key that activates a control, unless other input has followed. */
let lastKey = null;

const report = make("p", { id: "ignored", role: "alert" });
let reporting = null;

/** Shows why an input had no effect. The text goes into an open dialog, which would cover it. */
function reportIgnored(target, text) {
  report.textContent = text;
  (target.closest("dialog") ?? document.body).append(report);
  clearTimeout(reporting);
  reporting = setTimeout(() => report.remove(), REPORT);
}

/** Returns the lines of the log that are in sight. There are too many to measure them all. */
function linesInSight() {
  if (getComputedStyle($("log")).visibility !== "visible") return [];
  const [items, frame] = [$("lines").children, $("log").getBoundingClientRect()];
  let [first, end] = [0, items.length];
  while (first < end) {
    const middle = (first + end) >> 1;
    if (items[middle].getBoundingClientRect().bottom < frame.top) first = middle + 1;
    else end = middle;
  }
  const lines = [];
  for (let it = items[first]; it?.getBoundingClientRect().top < frame.bottom; it = it.nextSibling) {
    lines.push(it);
  }
  return lines;
}

/** Returns the visible part of a control as a rectangle; null if there is none. */
function placeOf(control) {
  if (control.closest("details:not([open]) > :not(summary)")) return null;
  const box = control.getBoundingClientRect();
  const frame = control.closest(FRAMES)?.getBoundingClientRect() ?? box;
  const [top, bottom] = [Math.max(box.top, frame.top), Math.min(box.bottom, frame.bottom)];
  const isVisible = top < bottom && getComputedStyle(control).visibility === "visible";
  return isVisible ? { left: box.left, right: box.right, top, bottom } : null;
}

function presentPlaces() {
  const dialogs = [...document.querySelectorAll("dialog[open]")];
  const parts = dialogs.length ? dialogs : [...document.querySelectorAll(PARTS), ...linesInSight()];
  const controls = parts.flatMap(part => [...part.querySelectorAll(CONTROLS)]);
  return new Map(controls.map(it => [it, placeOf(it)]).filter(([, place]) => place));
}

/** Records the places that controls have left since the last measurement. */
function measure() {
  cancelAnimationFrame(request);
  request = null;
  const [before, until] = [places, performance.now()];
  places = presentPlaces();
  for (const [control, place] of before) {
    const now = places.get(control);
    if (now?.left !== place.left || now.top !== place.top) former.push({ ...place, control, until });
  }
  former = former.slice(-FORMER);
}

function measureSoon() {
  request ??= requestAnimationFrame(measure);
}

/** Follows the person's own scrolling, which surprises nobody. */
function onScroll({ target }) {
  if (target === $("log")) measureSoon();
  else if (request === null) places = presentPlaces();
}

function discard(event) {
  event.preventDefault();
  event.stopImmediatePropagation();
}

function onClick(event) {
  const { clientX: x, clientY: y, timeStamp } = event;
  const control = event.target.closest(CONTROLS);
  // A click without a count comes from a key or a script, and does not depend on a position.
  if (event.detail === 0 || !control) return;
  if (request !== null) measure();
  const wasUnderTap = it => it.control !== control && timeStamp - it.until < DOUBLE_CLICK &&
    it.left <= x && x <= it.right && it.top <= y && y <= it.bottom;
  const isFinal = control.matches(".final");
  if (isFinal && former.some(wasUnderTap)) {
    discard(event);
    reportIgnored(control, "Your tap was ignored because the page had just changed there. Tap again if you meant it.");
    return;
  }
  report.remove();
  // Whoever opens a tab or a dialog expects a change, and aims the next tap at the new controls.
  if (!isFinal) [places, former] = [new Map(), []];
  measureSoon();
  const around = { left: x - FINGER, right: x + FINGER, top: y - FINGER, bottom: y + FINGER };
  former.push({ ...around, control, until: timeStamp });
}

function onKey(event) {
  const { key, target, repeat, timeStamp } = event;
  const isButton = target.matches(BUTTONS);
  if (!(key === "Enter" && (isButton || isTextField(target))) && !(key === " " && isButton)) {
    lastKey = null;
    return;
  }
  const hasMoved = lastKey !== null && lastKey.target !== target;
  if (repeat) {
    if (isButton || hasMoved) discard(event);
  } else if (hasMoved && timeStamp - lastKey.timeStamp < DOUBLE_CLICK) {
    discard(event);
    reportIgnored(target, "Your second key press was ignored. Press the key again if you meant it.");
  } else {
    lastKey = { target, timeStamp };
  }
}

/** Returns a button for an action that cannot be undone. The button asks once, and a double click
 * does not answer. The style reserves the width of both texts, so that the button stays in place. */
export function carefulButton(className, label, question, onclick) {
  let askedAt = null;
  const element = button(`${className} careful`, label, ({ detail: clicks, timeStamp }) => {
    if (askedAt === null) {
      ask(timeStamp);
    } else if (clicks < 2 && timeStamp - askedAt > DOUBLE_CLICK) {
      ask(null);
      onclick();
    } else {
      reportIgnored(element, "A double tap does not confirm. Tap once more if you meant it.");
    }
  });
  const ask = time => {
    askedAt = time;
    element.classList.toggle("final", time !== null);
    [element.textContent, element.dataset.other] = time === null ? [label, question] : [question, label];
  };
  element.onblur = () => ask(null);
  ask(null);
  return element;
}

export function discardMistaps() {
  const changes = { subtree: true, childList: true, attributes: true, characterData: true };
  new MutationObserver(measureSoon).observe(document.body, changes);
  addEventListener("resize", measureSoon);
  document.addEventListener("scroll", onScroll, true);
  document.addEventListener("click", onClick, true);
  document.addEventListener("keydown", onKey, true);
  for (const kind of ["input", "pointerdown"]) {
    document.addEventListener(kind, () => { lastKey = null; }, true);
  }
}
