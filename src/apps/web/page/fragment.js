// Links that bring a join code or a name in their fragment, which no server sees.
//
// Anybody can write such a link, so following one never replaces what the browser has. A code is
// stored only after the gateway has refused the stored one, and a name only where there is none.

import { isName } from "./session.js";
import { notify } from "./status.js";
import { browser } from "./storage.js";
import { quoted } from "./texts.js";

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

/** Takes `#code=..` of an invitation, or `name` and `secret` of another device, and removes them
 * from the address. Returns whether the address had any. */
export function takeLink() {
  const fields = new URLSearchParams(location.hash.slice(1));
  if (!fields.has("code") && !fields.has("secret")) return false;
  offered = readings(fields);
  history.replaceState(null, "", location.pathname + location.search);
  if (fields.has("secret")) takeName(fields.get("name") ?? "", fields.get("secret"));
  return true;
}

function takeName(name, secret) {
  const [own, ownSecret] = [browser.get("name"), browser.get("secret")];
  const isForeign = ownSecret && ownSecret !== secret;
  const question = `Post as ${quoted(name)} in this browser? Continue only if the link came ` +
    "from your own device: whoever created it can post as you and see your votes.";
  if (!/^[0-9a-f]{32}$/.test(secret) || !isName(name)) {
    notify("This link is incomplete. Copy the entire link from the other device.");
  } else if (own && isForeign) {
    notify(`This link is for ${quoted(name)}, but you are still signed in as ${quoted(own)}. If ` +
      "it came from your own device, click your name, sign out, and open the link again.",
      { topic: "device" });
  } else if (!isForeign || confirm(question)) {
    browser.set("secret", secret);
    browser.set("name", name);
  }
}
