// Feeds a backlog and new lines to a page that has just opened, and returns what is wrong.

const { Reading } = await import("/reading.js");
const faults = [];
const reading = new Reading({ send() {}, unread() {}, change() {} });
const arrive = reading.arrive;

// Each message is a list of slots. Its range begins where the previous one ends.
for (const [what, hidden, seen, backlog, messages, expected] of [
  ["a backlog in parts", true, null, 4, [[0, 1], [2, 3]], { count: 0, marked: [], moves: 2 }],
  ["a line behind the backlog", true, null, 4, [[0, 1], [3], [4]], { count: 1, marked: [4], moves: 2 }],
  ["both in one message", true, null, 2, [[0, 1, 2, 3]], { count: 2, marked: [2], moves: 1 }],
  ["slots without lines", true, null, 9, [[0], [9], [10]], { count: 2, marked: [9], moves: 1 }],
  ["an unread backlog", false, 2, 4, [[0, 1], [2, 3], [4]], { count: 0, marked: [2], moves: 2 }],
  ["a backlog that was read", false, 2, 4, [[0, 1], [4]], { count: 0, marked: [], moves: 1 }],
]) {
  Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
  let moves = 0;
  reading.arrive = place => {
    moves += 1;
    arrive.call(reading, place);
  };
  reading.reset(seen);
  reading.onBacklog(backlog);
  for (const slots of messages) {
    reading.onLines(reading.end ?? 0, slots.at(-1) + 1, slots.map(slot => [slot, "ann", "x"]), "kim");
  }
  const marked = [...document.querySelectorAll("li:has(.unread)")].map(it => Number(it.id));
  const [found, wanted] = [{ count: reading.count, marked, moves }, expected].map(it => JSON.stringify(it));
  if (found !== wanted) faults.push(`${what}: ${found}, not ${wanted}`);
}
return faults;
