// Discards clicks and keys that were meant for something else, since a vote or a hide is final.
//
// A control that has just appeared or moved ignores the pointer briefly. A key that activates a
// control acts once, even if it is held or pressed twice and the focus moves on.

import { $, DOUBLE_CLICK, isTextField } from "./dom.js";

const CONTROLS = "button, summary, a, label, [type=checkbox]";

/** The parts of the page whose controls are measured. The log has too many, and counts as one. */
const PARTS = "header, #alerts, #form, #side, dialog[open]";

/** The distance in pixels that does not count as a move. */
const SLACK = 4;

/** The place of each visible control, and the time since which it has been there. */
let places = new Map();

/** The frame request of a measurement that is due. */
let request = null;

/** The last accepted key that activates a control, unless other input has followed. */
let lastKey = null;

const isVisible = element =>
  !element.closest("details:not([open]) > :not(summary)") && element.offsetWidth > 0;

/** Returns an element's position in the layout, which the person's own scrolling does not change. */
function positionOf(element) {
  const position = { x: 0, y: 0 };
  for (let it = element; it; it = it.offsetParent) {
    position.x += it.offsetLeft;
    position.y += it.offsetTop;
  }
  return position;
}

function measure() {
  cancelAnimationFrame(request);
  request = null;
  // A dialog covers all other controls, so they appear again when it closes.
  const dialogs = [...document.querySelectorAll("dialog[open]")].map(it => it.id).join();
  const controls = [...document.querySelectorAll(PARTS)].flatMap(it => [...it.querySelectorAll(CONTROLS)]);
  const visible = [$("log"), ...controls].filter(isVisible);
  const since = performance.now();
  places = new Map(visible.map(control => {
    const [before, { x, y }] = [places.get(control), positionOf(control)];
    const stays = before?.dialogs === dialogs && Math.hypot(x - before.x, y - before.y) <= SLACK;
    return [control, stays ? before : { x, y, dialogs, since }];
  }));
}

function measureSoon() {
  request ??= requestAnimationFrame(measure);
}

function discard(event) {
  event.preventDefault();
  event.stopImmediatePropagation();
}

function onClick(event) {
  // A click without a count comes from a key or a script, and does not depend on a position.
  if (event.detail === 0) return;
  if (request !== null) measure();
  const place = places.get(event.target.closest("#log") ?? event.target.closest(CONTROLS));
  if (place && event.timeStamp - place.since < DOUBLE_CLICK) discard(event);
}

function onKey(event) {
  const { key, target, repeat, timeStamp } = event;
  const isControl = target.matches(CONTROLS);
  if (!(key === "Enter" && (isControl || isTextField(target))) && !(key === " " && isControl)) {
    lastKey = null;
    return;
  }
  const hasMoved = lastKey !== null && lastKey.target !== target;
  const isSecond = repeat ? isControl || hasMoved : hasMoved && timeStamp - lastKey.timeStamp < DOUBLE_CLICK;
  if (isSecond) discard(event);
  else lastKey = { target, timeStamp };
}

export function discardMistaps() {
  const changes = { subtree: true, childList: true, attributes: true, characterData: true };
  new MutationObserver(measureSoon).observe(document.body, changes);
  addEventListener("resize", measureSoon);
  // Scrolling changes the position of sticky controls.
  document.addEventListener("scroll", measureSoon, true);
  document.addEventListener("click", onClick, true);
  document.addEventListener("keydown", onKey, true);
  for (const kind of ["input", "pointerdown"]) {
    document.addEventListener(kind, () => { lastKey = null; }, true);
  }
}
