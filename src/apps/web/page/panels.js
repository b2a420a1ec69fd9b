// The panels of people and locks.

import { $, make, person } from "./dom.js";
import { ofHold } from "./texts.js";
import { learnNames } from "./words.js";

/** Shows the panels that this cluster has, and explains what it lacks. */
export function showRoom({ all, polls }) {
  $("people-title").textContent = polls ? "Here now" : "People here";
  $("lacks").hidden = all;
  $("lacks").textContent = `This room does not support ${polls ? "" : "polls, "}timestamps, ` +
    "protected names or hiding messages. These require service = \"all\" in the cluster file.";
}

export function showPeople({ count, names, readers = 0, partial }, me) {
  learnNames(names);
  const total = `${count + readers}${partial ? "+" : ""}`;
  $("people-count").textContent = $("people-number").textContent = total;
  const items = names.map(name => make("li", {}, person(name), name === me ? " (you)" : ""));
  const more = count - names.length;
  if (more > 0) items.push(make("li", { className: "soft" }, `${more} more`));
  if (readers) items.push(make("li", { className: "soft" }, `${readers} without a name`));
  $("names").replaceChildren(...items);
}

/** Reports the services that do not answer, and hides their counts, which may be old. */
export function showSilence({ polls, locks }) {
  $("polls-silence").hidden = !polls;
  $("locks-silence").hidden = !locks;
  $("people-count").hidden = $("people-number").hidden = polls;
  $("locks-count").hidden = $("locks-number").hidden = locks;
}

/** Shows the panel of locks while it has something to say, or the person looks at it. */
export function showLocksIfAny() {
  const isIdle = !$("held").firstChild;
  $("locks").hidden = $("locks-tab").hidden = isIdle && document.body.dataset.view !== "locks";
}

export function showLocks(locks) {
  $("locks-count").textContent = `${locks.length} held`;
  $("locks-number").textContent = locks.length || "";
  $("held").replaceChildren(...locks.map(lock => make("li", {},
    make("b", { dir: "auto" }, lock.name),
    make("span", { className: "token" }, `token ${lock.token}`),
    make("span", {}, make("bdi", {}, lock.holder || "someone"), ofHold(lock)))));
  showLocksIfAny();
}
