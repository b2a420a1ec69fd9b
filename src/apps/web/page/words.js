// The text of a message, with its links and mentions.

import { make } from "./dom.js";

/** An address ends at a blank or an invisible character, which could disguise its target. */
const LINK = String.raw`(?<link>https?://[^\s<>"\p{C}]+)`;

const LETTER = String.raw`[\p{L}\p{M}\p{N}_]`;

const escaped = text => text.replace(/[\\^$.*+?()[\]{}|/]/g, "\\$&");

/** Returns the form in which two names are the same if they differ only in case or blanks. */
export const folded = name => name.normalize("NFKC").toLowerCase().replace(/[\s\p{Cf}]/gu, "");

/** Returns the pattern of links, of mentions of this reader, and of other mentions. */
export function patternFor(reader) {
  const own = reader ? reader.split(/\s+/).map(escaped).join(" *") : "(?!)";
  const other = `${LETTER}+(?:[.-]${LETTER}+)*`;
  const mention = `@(?:(?<own>${own})(?![.-]?${LETTER})|${other})`;
  return new RegExp(`(?<!${LETTER})(?:${LINK}|${mention})`, "giu");
}

/** Removes the punctuation of the sentence from the end of an address. */
function trimmed(address) {
  const count = char => address.split(char).length - 1;
  const unmatched = { ")": count(")") - count("("), "]": count("]") - count("[") };
  let end = address.length;
  while (".,;:!?'’”»。、".includes(address[end - 1]) || unmatched[address[end - 1]]-- > 0) end -= 1;
  return address.slice(0, end);
}

function link(address) {
  try {
    const { href, username } = new URL(address);
    // In `https://bank.example@other.example`, readers take the user name for the host.
    if (username) return address;
    const isLine = href.startsWith(`${location.origin}${location.pathname}#`);
    const target = isLine ? "" : "_blank";
    return make("a", { href, target, rel: "noopener noreferrer", dir: "ltr" }, address);
  } catch {
    return address;
  }
}

/** Returns a text as a paragraph of its own, so that its direction marks affect nothing else. */
export function words(text, pattern) {
  const element = make("p", { className: "text", dir: "auto" });
  let at = 0;
  for (const { 0: whole, index, groups } of text.matchAll(pattern)) {
    const found = groups.link ? trimmed(whole) : whole;
    const part = groups.link ? link(found) : make(groups.own ? "mark" : "strong", {}, found);
    element.append(text.slice(at, index), part);
    at = index + found.length;
  }
  element.append(text.slice(at));
  return element;
}
