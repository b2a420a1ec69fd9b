// The panels of people and locks.

import { $, make, person } from "./dom.js";
import { ofHold } from "./texts.js";

/** Shows the panels that this cluster has, and explains what it lacks. */
export function showRoom({ all, polls, locks }) {
  $("locks").hidden = $("locks-tab").hidden = !locks;
  $("people-title").textContent = polls ? "Here now" : "On this page";
  $("lacks").hidden = all;
  $("lacks").textContent = `This room has no ${polls ? "" : "polls, no "}times, no protected ` +
    "names and no hiding of lines. These need a cluster with the service “all”.";
}

export function showPeople({ count, names }, me) {
  $("people-count").textContent = count;
  $("people-number").textContent = count;
  const items = names.map(name => make("li", {}, person(name), name === me ? " (you)" : ""));
  const more = count - names.length;
  if (more > 0) items.push(make("li", { className: "soft" }, `${more} more`));
  $("names").replaceChildren(...items);
}

/** Reports the services that do not answer, and hides their counts, which may be old. */
export function showSilence({ polls, locks }) {
  $("polls-silence").hidden = !polls;
  $("locks-silence").hidden = !locks;
  $("people-count").hidden = $("people-number").hidden = polls;
  $("locks-count").hidden = $("locks-number").hidden = locks;
}

export function showLocks(locks) {
  $("locks-count").textContent = `${locks.length} held`;
  $("locks-number").textContent = locks.length || "";
  $("held").replaceChildren(...locks.map(lock => make("li", {},
    make("b", { dir: "auto" }, lock.name),
    make("span", { className: "token" }, `token ${lock.token}`),
    make("span", {}, make("bdi", {}, lock.holder || "somebody"), ofHold(lock)))));
}
