// Draws a cluster: the disks as a table, the messages as a diagram. Text reaches the page as
// `textContent` only.

/** The states of a cell, as the key explains them. */
const STATES = {
  wrote: "written, not yet fsynced",
  accepted: "on disk",
  decided: "known by this node to be decided",
  doubtful: "possibly lost in the crash",
  hole: "gap in the log",
  trimmed: "in a snapshot",
};
/** What a cell shows after its ballot, so that its state does not depend on colours. */
const MARKS = { wrote: "…", decided: "✓", doubtful: "?" };
/** The display name of each role. */
const ROLE_NAMES = {
  follows: "follower",
  canvasses: "pre-vote",
  campaigns: "candidate",
  leads: "leader",
};
const FAULT_NAMES = { stalled: "disk is stalled", ignores_fsync: "disk ignores fsync" };

function make(tag, properties = {}, ...children) {
  const element = Object.assign(document.createElement(tag), properties);
  element.append(...children);
  return element;
}

/**
 * Gives an element these children. A child that is there already stays the same element, so that a
 * button keeps its focus, and a click that has begun.
 */
function updateChildren(element, children) {
  const known = [...element.childNodes];
  children.forEach((child, at) => {
    const old = known[at];
    if (!old) element.append(child);
    else if (old.nodeName !== child.nodeName) old.replaceWith(child);
    else if (old.nodeType === Node.TEXT_NODE) old.data = child.data;
    else {
      for (const name of old.getAttributeNames()) if (!child.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of child.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      updateChildren(old, [...child.childNodes]);
    }
  });
  known.slice(children.length).forEach(old => old.remove());
}

/** Draws the disks. `buttons` returns a node's buttons, if any. `violation` returns what is wrong with a slot, if anything. */
function drawGrid(table, cluster, slots, colour, { buttons = () => [], violation = () => "" } = {}) {
  const head = make("tr", {}, make("td", { className: "who" }));
  for (const slot of slots) head.append(make("th", { className: "slot", scope: "col", textContent: slot }));
  const rows = cluster.nodes.map((node, id) => {
    const cells = slots.map(slot => drawCell(cellOf(node, slot), colour));
    // The row of a disk that lags far behind would look like that of an empty disk.
    const last = writtenEnd(node) - 1;
    if (last >= 0 && last < slots[0]) cells[0].append(make("span", { className: "behind", textContent: `◂ ends at slot ${last}` }));
    return make("tr", { className: `${node.role} ${colour(node.disk.promised)}` }, drawNode(node, id, buttons(id)), ...cells);
  });
  const majority = Math.floor(cluster.nodes.length / 2) + 1;
  const quorum = `quorum: ${majority} ${majority > 1 ? "votes in the same ballot" : "vote"}`;
  const foot = make("tr", {}, make("th", { scope: "row", textContent: quorum }));
  for (const slot of slots) {
    const votes = votesFor(cluster, slot), isSure = isDecided(cluster, slot);
    const text = isSure ? "decided" : votes ? `${votes} of ${cluster.nodes.length}` : "";
    const total = { className: isSure ? "sure" : "", textContent: text };
    const wrong = violation(slot);
    foot.append(make("td", wrong ? { className: "disputed", textContent: wrong } : total));
  }
  updateChildren(table, [make("thead", {}, head), make("tbody", {}, ...rows), make("tfoot", {}, foot)]);
}

function drawNode(node, id, buttons) {
  const promised = (node.writing ?? node.disk).promised;
  const isSafe = promised === node.disk.promised;
  const role = make("span", { className: "role", textContent: ROLE_NAMES[node.role] ?? node.role });
  role.append(make("small", {
    className: isSafe ? "" : "unsafe",
    textContent: promised ? `promise ${promised}${isSafe ? "" : " …"}` : "no promise",
  }));
  const cut = `no link to node${node.cut.length > 1 ? "s" : ""} ${node.cut.join(", ")}`;
  if (node.cut.length) role.append(make("small", { className: "cut", textContent: cut, title: cut }));
  for (const fault of node.faults) role.append(make("small", { className: "cut", textContent: FAULT_NAMES[fault] }));
  return make("th", { scope: "row" }, make("div", {}, make("span", { className: "id", textContent: id }), role, ...buttons));
}

function drawCell({ is, ballot, value }, colour) {
  if (is === "omitted") return make("td", { className: is, textContent: is, title: "This step records only the newest slots of each disk." });
  // A cell cuts a long value, so its title has the whole.
  const title = [value, STATES[is]].filter(text => text).join("\n");
  const cell = make("td", { className: `${is} ${colour(ballot)}`, textContent: value || ballot, title });
  const mark = [value && ballot, MARKS[is]].filter(text => text).join(" ");
  if (mark) cell.append(make("small", { textContent: mark }));
  return cell;
}

/** Draws the tables of leaders and slots. `link` returns a text as a link to a step and a slot, if the page has the step. */
function drawOverview(termsBody, slotsBody, { terms, slots }, colour, link) {
  const cell = (...children) => make("td", {}, ...children);
  const head = child => make("th", { scope: "row" }, child);
  const chip = (text, ballot) => make("bdi", { className: `chip ${colour(ballot)}`, textContent: text });
  termsBody.replaceChildren(...terms.map(({ t, node, ballot, from, until, why }) =>
    make("tr", {}, head(link(`node ${node}`, t)), cell(chip(ballot, ballot)), cell(from), cell(until), cell(why))));
  slotsBody.replaceChildren(...slots.map(({ t, first, last, value, last_value, ballot, violations, why }) => make("tr", {},
    head(link(first === last ? `${first}` : `${first} to ${last}`, t, first)),
    cell(value === null ? "not decided" : chip(value, ballot), ...last_value === null ? [] : [" to ", chip(last_value, ballot)],
      ...violations.slice(-1).map(({ text }) => make("p", { className: "disagreement", textContent: text }))),
    cell(why))));
}

/** A time in microseconds, as people read it. */
const elapsed = us => us < 1e6 ? `${(us / 1000).toFixed(us < 1e4 ? 1 : 0)} ms` : `${(us / 1e6).toFixed(1)} s`;

function drawKey(list) {
  const entry = ([is, text]) => make("li", {}, make("i", { className: `${is} b0` }), text);
  list.replaceChildren(...Object.entries(STATES).map(entry));
}

const TOP = 30, LEFT = 62;

/** Draws the steps around `now`. What comes later stays hidden. */
function drawDiagram(svg, steps, lines, now, count, colour) {
  const width = svg.clientWidth, column = width < 500 ? 78 : 112;
  const row = parseFloat(getComputedStyle(svg).getPropertyValue("--row"));
  const room = Math.max(2, Math.floor((width - LEFT) / column));
  const place = step => lines.places[step];
  const first = Math.max(0, Math.min(place(now) - Math.ceil(room * .7) + 1, place(steps.length - 1) + 1 - room));
  const x = step => LEFT + (place(step) - first + .4) * column, y = node => TOP + node * row;
  const height = TOP + (count - 1) * row + Math.max(16, row - 14);
  const draw = (tag, attributes, text) => {
    const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
    for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
    if (text !== undefined) element.textContent = text;
    svg.append(element);
  };
  const seen = ({ from, to, isLost }) => from <= now && place(isLost ? from : to ?? now) >= first;
  svg.replaceChildren();
  svg.setAttribute("height", height);
  svg.setAttribute("aria-label", `Messages between the nodes up to step ${now + 1}`);
  let before = 0;
  steps.forEach((step, index) => {
    // A step without messages and waits has no column of its own, and no room for its time.
    if (index && !step.brief && place(index) === place(index - 1)) return;
    const since = step.at - before;
    before = step.at ?? before;
    if (place(index) < first || index > now) return;
    if (step.at !== null && !step.brief && index) {
      draw("text", { x: x(index), y: 14, "text-anchor": "middle" }, `+${elapsed(since)}`);
    }
    if (!step.brief) return;
    draw("rect", { class: "pause", x: x(index) - column * .4, y: 1, width: column * .8, height: height - 2 });
    draw("text", { x: x(index), y: 14, "text-anchor": "middle" }, "summarized");
  });
  for (let node = 0; node < count; node++) draw("line", { class: "lane", x1: LEFT, x2: width, y1: y(node), y2: y(node) });
  draw("line", { class: "now", x1: x(now), x2: x(now), y1: 20, y2: height });
  for (const { node, from, to, ballot, isDone } of lines.waits.filter(seen)) {
    if (from === to) continue;
    const isOpen = to === null || to > now, end = isOpen ? x(from) + column * .45 : x(to);
    const bar = { x: x(from), y: y(node) - 6, width: end - x(from), height: 12, rx: 3 };
    draw("rect", { class: `wait ${colour(ballot)}${isOpen || !isDone ? " open" : ""}`, ...bar });
    if (!isOpen && isDone) draw("rect", { class: `done ${colour(ballot)}`, x: end - 3, y: y(node) - 8, width: 5, height: 16, rx: 1.5 });
  }
  for (const { node, from, to } of lines.downs.filter(seen)) {
    const end = to === null || to > now ? width : x(to);
    draw("line", { class: "gone", x1: x(from), x2: end, y1: y(node), y2: y(node) });
    drawCross(draw, x(from), y(node));
  }
  const labels = new Map();
  const messages = lines.messages.filter(seen).filter(({ from, to, isLost }) => from !== to || isLost);
  for (const { sender, receiver, from, label, ballot } of messages) {
    const isDown = receiver > sender, key = `${sender} ${from} ${isDown}`;
    const known = labels.get(key) ?? { sender, from, isDown, ballot, texts: new Set() };
    labels.set(key, known);
    known.texts.add(label);
  }
  for (const { sender, from, isDown, ballot, texts } of labels.values()) {
    if (texts.size > 1) texts.delete("Heartbeat"), texts.delete("Echo");
    draw("text", { class: `label ${colour(ballot)}`, x: x(from) + column * .34, y: y(sender) + (isDown ? Math.min(18, row * .55) : -9) }, [...texts].join(", "));
  }
  // The labels are measured first, so that crosses can avoid them, and are then raised above the arrows.
  const labelElements = [...svg.querySelectorAll(".label")];
  const labelBoxes = labelElements.map(label => label.getBBox());
  for (const message of messages) drawMessage(draw, message, now, { x, y, column, colour, labelBoxes });
  svg.append(...labelElements);
  // The names stand above everything that comes from the left.
  draw("rect", { x: 0, y: 0, width: LEFT - 6, height, fill: "var(--card)", rx: 11 });
  for (let node = 0; node < count; node++) draw("text", { x: 12, y: y(node) + 4 }, `node ${node}`);
}

/** Draws an arrow. A message that is lost or still on its way ends before the receiver, and near the
 * sender: nobody knows when it was lost. */
function drawMessage(draw, { sender, receiver, from, to, ballot, isLost }, now, { x, y, column, colour, labelBoxes }) {
  const flies = to === null || to > now, down = Math.sign(receiver - sender);
  const start = [x(from), y(sender) + down * 7];
  const goal = [flies || isLost ? x(from) + column : x(to), y(receiver) - down * 8];
  const share = flies || isLost ? 1 - .45 / Math.abs(receiver - sender) : 1;
  const end = [0, 1].map(axis => start[axis] + share * (goal[axis] - start[axis]));
  if (isLost && !flies) end[0] = besideLabels(end, start[0], labelBoxes);
  draw("path", { class: `message ${colour(ballot)}${flies ? " flies" : ""}`, d: `M${start}L${end}` });
  if (isLost && !flies) return drawCross(draw, ...end);
  const angle = Math.atan2(end[1] - start[1], end[0] - start[0]);
  const corner = turn => [end[0] - 9 * Math.cos(angle + turn), end[1] - 9 * Math.sin(angle + turn)];
  draw("path", { class: `head ${colour(ballot)}`, d: `M${end}L${corner(.4)}L${corner(-.4)}z` });
}

/** The distance from the center of a cross to the nearest label. */
const CROSS_CLEARANCE = 8;

/** Returns the nearest x, to the right of `least`, at which a cross at this height covers no label. */
function besideLabels([x, y], least, boxes) {
  const spans = boxes
    .filter(box => y > box.y - CROSS_CLEARANCE && y < box.y + box.height + CROSS_CLEARANCE)
    .map(box => [box.x - CROSS_CLEARANCE, box.x + box.width + CROSS_CLEARANCE]);
  const free = [x, ...spans.flat()].filter(at => at > least && spans.every(([left, right]) => at <= left || at >= right));
  return free.sort((a, b) => Math.abs(a - x) - Math.abs(b - x))[0];
}

function drawCross(draw, x, y) {
  draw("path", { class: "cross", d: `M${x - 5} ${y - 5}l10 10m0 -10l-10 10` });
}
