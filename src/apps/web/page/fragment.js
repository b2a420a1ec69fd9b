// Links that bring a join code in their fragment, which no server sees.
//
// Anybody can write such a link, so its code is stored only after the gateway has refused the stored
// one. A link never signs anybody in, because it stays in the browser's history after a sign-out.

import { notify } from "./status.js";
import { browser } from "./storage.js";

/** The readings of the last link's code that the gateway has not checked yet. */
let offered = [];

/** Escapes all but letters and digits, since programs that find links in a text drop a final dot. */
const escaped = text => [...new TextEncoder().encode(text)].map(byte => {
  const char = String.fromCharCode(byte);
  return /[a-z0-9]/i.test(char) ? char : `%${byte.toString(16).toUpperCase().padStart(2, "0")}`;
}).join("");

/** Returns the link that invites to the room at this address. `code` is null if there is none. */
export const invitation = (address, code) => (code ? `${address}#code=${escaped(code)}` : address);

/** Returns the readings of a code in a link. In a typed link, `+`, `&` and `%` can be part of it. */
function readings(fields) {
  const typed = location.hash.match(/^#code=(.*)/)?.[1] ?? "";
  const literal = new URLSearchParams(`code=${typed.replace(/[+&]/g, encodeURIComponent)}`);
  return [...new Set([fields.get("code"), literal.get("code"), typed])].filter(Boolean);
}

/** Stores the next reading of a link's code, in place of a refused code. Returns false if there is
 * none. */
export function useOfferedCode() {
  const code = offered.shift();
  if (code) browser.set("code", code);
  return Boolean(code);
}

/** Drops the remaining readings of a link's code, once the gateway has admitted the page. */
export function dropOfferedCodes() {
  offered = [];
}

/** Takes `#code=..` of an invitation, and removes all secrets from the address. Returns whether the
 * address had any. */
export function takeLink() {
  const fields = new URLSearchParams(location.hash.slice(1));
  if (!fields.has("code") && !fields.has("secret")) return false;
  offered = readings(fields);
  history.replaceState(null, "", location.pathname + location.search);
  if (fields.has("secret")) {
    notify("A link cannot sign you in. Paste your sign-in key instead of a name, and delete this " +
      "link from the browser's history.");
  }
  return true;
}
