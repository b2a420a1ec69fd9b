// The record of who has used this browser, by which its vote and its block outlast a sign-out.
//
// The record has only the public numbers of claims and polls: no name, no secret and no choice. The
// gateway decides what follows from them.

import { browser } from "./storage.js";

/** The maximum number of earlier claims, and of polls for each. All must fit into one message. */
const [CLAIMS, POLLS] = [40, 20];

const read = () => browser.get("users") ?? { log: null, present: [], earlier: [] };

const change = parts => browser.set("users", { ...read(), ...parts });

/** Returns the log to which the numbers belong, or null. */
export const logOfUsers = () => read().log;

/** Returns the claims before the last sign-out, each with the polls in which it has voted here. */
export const earlierUsers = () => read().earlier;

/** Returns the claims of all names that the person has used in this browser. */
export const ownClaims = () => read().present.map(it => it.claim);

/** Returns whether the person has submitted a vote in this poll from this browser. */
export const hasVotedHere = poll => read().present.some(it => it.polls.includes(poll));

/** Records that the person has this claim, and has voted under it in this poll, if one is given. */
export function recordUse(log, claim, poll) {
  if (!Number.isInteger(claim)) return;
  const { present } = read();
  const polls = new Set(present.find(it => it.claim === claim)?.polls);
  if (poll !== undefined) polls.add(poll);
  const others = present.filter(it => it.claim !== claim);
  change({ log, present: [...others, { claim, polls: [...polls].slice(-POLLS) }].slice(-CLAIMS) });
}

export function recordSignOut() {
  const { present, earlier } = read();
  change({ present: [], earlier: [...earlier, ...present].slice(-CLAIMS) });
}

/** Forgets the numbers of a former log. */
export const forgetUsers = () => browser.set("users", null);
