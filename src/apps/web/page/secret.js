// Checks that keep the secret of a sign-in key out of public text.

import { browser } from "./storage.js";

/** Whether a name looks like a part of somebody's sign-in key. */
export const isPartOfKey = name => /[0-9a-f]{24}|^name=/i.test(name);

/** Returns the reason why a text must not be posted, or an empty text. */
export function faultOfSecret(text) {
  const secret = browser.get("secret");
  return secret && text.includes(secret)
    ? "This text contains your sign-in key, which would let anyone post as you. Remove the key."
    : "";
}
