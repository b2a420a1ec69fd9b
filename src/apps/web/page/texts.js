// The sentences of the page.

const CLOCK = { hour: "2-digit", minute: "2-digit", hourCycle: "h23" };

export const time = ms => new Date(ms).toLocaleTimeString([], CLOCK);

export function ofNodes(nodes, isWaiting) {
  if (!nodes.length) return "";
  const running = nodes.filter(Boolean).length;
  const text = `${running} of ${nodes.length} nodes ${running === 1 ? "runs" : "run"}.`;
  if (isWaiting) return `${text} New lines wait.`;
  return running < nodes.length ? `${text} Every line is safe.` : text;
}

/** Returns what has stopped, and since when. */
export function ofSilence({ nodes, waiting_since: since }) {
  const running = nodes.filter(Boolean).length;
  const what = running > nodes.length / 2 ? "The nodes have not answered" : "No majority of the nodes runs";
  return `${what} since ${time(since)}.`;
}

export function ofChange({ before, is_gone: isGone, pause }, leader) {
  const gone = isGone ? `Node ${before} is gone. ` : "";
  return `${gone}Node ${leader} leads; answers came again after ${(pause / 1000).toFixed(1)} s.`;
}

export const ofResult = ({ yes, no, abstained }) =>
  `${yes} yes, ${no} no${abstained ? `, ${abstained} did not vote` : ""}`;

export function ofHolder({ holder, since, waiting }) {
  const when = since ? `, since ${time(since)}` : "";
  const queue = waiting ? `; ${waiting} ${waiting === 1 ? "waits" : "wait"}` : "";
  return `${holder || "somebody"}${when}${queue}`;
}

export function ofTime(ms) {
  const all = Math.max(0, Math.ceil(ms / 1000));
  const two = number => String(number).padStart(2, "0");
  const [hours, minutes, seconds] = [Math.floor(all / 3600), Math.floor(all / 60) % 60, two(all % 60)];
  return hours ? `${hours}:${two(minutes)}:${seconds} left` : `${minutes}:${seconds} left`;
}
