// The sentences of the page.

const CLOCK = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };

/** The maximum number of names in a sentence. */
const NAMES = 5;

/** These functions write a time in the reader's language and zone. */
const formatter = options => new Intl.DateTimeFormat([], options).format;
export const time = formatter(CLOCK);
export const day = formatter({ dateStyle: "full" });
export const dated = formatter({ year: "numeric", month: "short", day: "numeric", ...CLOCK });
export const moment = formatter({ dateStyle: "full", timeStyle: "long", hourCycle: "h23" });

export const counted = (count, noun) => `${count} ${noun}${count === 1 ? "" : "s"}`;

/** Returns a user's text for a sentence, isolated so that its direction affects nothing else. */
export const quoted = text => `“\u2068${text}\u2069”`;

/** Returns the verb, its past tense and the object for any action but a vote or a question. */
function phrase({ free_names: free, block_names: block, ...other }) {
  const whom = ({ names }) => (names.length === 1 ? quoted(names[0]) : counted(names.length, "name"));
  if (free) return ["free", "Freed", whom(free)];
  if (block) return ["block", "Blocked", whom(block)];
  if ("hide_author" in other) return ["hide", "Hid", "all of the author's messages"];
  if ("block_author" in other) return ["block", "Blocked", "the author"];
  if ("hide_poll" in other) return ["hide", "Hid", "the poll"];
  if (other.pin) return ["pin", "Pinned", "the notice"];
  if ("pin" in other) return ["remove", "Removed", "the notice"];
  if (other.close_room) return ["close", "Closed", "the room to new users"];
  if ("close_room" in other) return ["open", "Opened", "the room to new users"];
  if (other.restrict_polls) return ["restrict", "Restricted", "poll creation to moderators"];
  if ("restrict_polls" in other) return ["allow", "Allowed", "everyone to create polls"];
  if ("hide" in other) return ["hide", "Hid", `message ${other.hide}`];
  return ["close", "Closed", "the poll"];
}

/** Returns the subject of a sentence about an action. `question` is that of a vote's poll. */
export function ofAction(action, question) {
  if (action.vote) return question ? `Your vote in the poll ${quoted(question)}` : "Your vote";
  if (action.ask) return `Your question ${quoted(action.ask.question)}`;
  const [verb, , object] = phrase(action);
  return `Your request to ${verb} ${object}`;
}

/** Returns the sentence that lists waiting actions; empty if there are none. Votes and questions
 * show on their own cards. */
export function ofQueue(actions) {
  const others = actions.filter(it => !it.vote && !it.ask).map(phrase);
  const list = others.map(([verb, , object]) => `${verb} ${object}`).join("; ");
  return list && `Queued in this tab, and not done yet: ${list}.`;
}

/** Returns the confirmation of a successful action. */
export function ofSuccess(action) {
  if (action.vote) return "Your vote was recorded.";
  if (action.ask) return `${ofAction(action)} was posted.`;
  const [, past, object] = phrase(action);
  return `${past} ${object}.`;
}

/** Returns what follows `ofAction` if the gateway has rejected an action. The nodes forget the voters
 * of a closed poll, so they also reject the repetition of a vote that they have counted. */
export function ofRejection({ action, isRepeat }, why) {
  return action.vote && isRepeat
    ? "may have been counted. It was sent, but the connection was lost before the confirmation, " +
      `and it cannot be sent again. ${why}`
    : `was rejected. ${why}`;
}

/** Returns a few names for a sentence, and the number of the others. */
export function ofNames(names) {
  const first = names.slice(0, NAMES).map(quoted).join(", ");
  return names.length > NAMES ? `${first} and ${names.length - NAMES} more` : first;
}

/** Returns the cause of failed connections and its remedy, from the answer to a plain request. */
export function ofRefusal({ status, text }) {
  if (status === 426) {
    return "The gateway is reachable, but WebSocket connections fail. The proxy must use " +
      "HTTP/1.1 and forward the Upgrade and Connection headers.";
  }
  if (status === 401) return "The proxy requires you to log in. Reload the page.";
  if (status === 404) return "The proxy must forward requests for the WebSocket path “./socket”.";
  if (status === 502 || status === 504) {
    return "The proxy cannot reach the gateway. Is `indelible web` running?";
  }
  return text.slice(0, 500) || `Reconnecting failed with HTTP status ${status}.`;
}

export function ofNodes(nodes, isWaiting) {
  if (!nodes.length) return "";
  const running = nodes.filter(Boolean).length;
  const text = `${running} of ${counted(nodes.length, "node")} ${running === 1 ? "is" : "are"} up.`;
  if (isWaiting) return `${text} New messages are queued.`;
  return running < nodes.length ? `${text} All messages are safe.` : text;
}

/** Returns what has stopped, and since when. */
export function ofSilence({ nodes, waiting_since: since }) {
  const running = nodes.filter(Boolean).length;
  const hasMajority = running > nodes.length / 2;
  const what = hasMajority ? "The nodes have not responded" : "Too few nodes are up. The room has been unavailable";
  return `${what} since ${time(since)}.`;
}

export function ofChange({ before, is_gone: isGone, pause }, leader) {
  const gone = isGone ? `Node ${before} went down. ` : "";
  const seconds = (pause / 1000).toFixed(1);
  return `${gone}Node ${leader} is now the leader; service resumed after ${seconds} s.`;
}

export const choicesOf = poll => (poll.choices.length ? poll.choices : ["Yes", "No"]);

const total = counts => counts.reduce((sum, count) => sum + count, 0);

/** Returns the share of each choice in a result, in percent. */
export const shares = ({ counts }) => counts.map(count => (100 * count) / (total(counts) || 1));

/** Returns the number of votes in an open poll. */
export const ofVotes = ({ latecomers, voted, asked }) =>
  (latecomers ? counted(voted, "vote") : `${voted} of ${asked} voted`);

export function ofResult({ counts, abstained, closed }) {
  const votes = counted(total(counts), "vote");
  return [votes, abstained && `${abstained} did not vote`, closed && dated(closed)]
    .filter(Boolean).join(" · ");
}

/** Returns what follows the name of a lock's holder. */
export function ofHold({ since, waiting }) {
  const when = since ? `, since ${time(since)}` : "";
  const queue = waiting ? `; ${waiting} waiting` : "";
  return when + queue;
}

export function ofTime(ms) {
  const all = Math.max(0, Math.ceil(ms / 1000));
  if (all >= 2 * 86_400) return `${Math.round(all / 86_400)} days left`;
  const two = number => String(number).padStart(2, "0");
  const [hours, minutes] = [Math.floor(all / 3600), Math.floor(all / 60) % 60];
  const seconds = two(all % 60);
  return hours ? `${hours}:${two(minutes)}:${seconds} left` : `${minutes}:${seconds} left`;
}
