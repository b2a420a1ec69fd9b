// Checks that keep sign-in keys out of public text.

import { browser } from "./storage.js";

/** The number of consecutive digits of a secret that must not be published. */
const DIGITS = 16;

/** Anybody's key, even if its end is missing. The gateway has the same rule in `text.rs`. */
const KEY = new RegExp(`\\bsecret=[0-9a-fA-F]{${DIGITS}}`);

/** Whether a text contains a large part of this browser's secret. */
function hasOwnSecret(text) {
  const [secret, lower] = [browser.get("secret") ?? "", text.toLowerCase()];
  for (let at = 0; at + DIGITS <= secret.length; at += 1) {
    if (lower.includes(secret.slice(at, at + DIGITS))) return true;
  }
  return false;
}

/** Whether hexadecimal digits are as varied as those of nearly every secret. */
const looksRandom = digits => new Set(digits).size > 5 && /\d/.test(digits) && /\D/.test(digits);

/** Whether a name looks like a part of somebody's sign-in key. */
export const isPartOfKey = name =>
  /^name=/i.test(name) || hasOwnSecret(name) || looksRandom(name.match(/[0-9a-f]{24,}/i)?.[0] ?? "");

/** Returns the reason why a text must not be posted, or an empty text. */
export function faultOfSecret(text) {
  if (hasOwnSecret(text)) {
    return "This text contains your sign-in key, which would let anyone post as you. Remove the key.";
  }
  return KEY.test(text)
    ? "This text contains a sign-in key, which would let anyone post as its owner. Remove the key."
    : "";
}
