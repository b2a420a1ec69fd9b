// From moments to what the page shows. Nothing here touches the page.
//
// `src/apps/replay/moment.rs` explains the moments. Everything that happens at the same time is a step.

/** The number of slots that a frame or a write has of each disk: `SLOTS_SHOWN` in `traced_disk.rs`. */
const SLOTS_RECORDED = 40;

/**
 * Reads JSON lines. Returns the scenes, each with its steps. A scene that breaks a rule also has the
 * steps of the `correct` run, and the step of its `disagreement`. A real run may have an `overview`,
 * an `outcome`, the `failure` of its case, and `commands`: the numbers of the steps that show a line
 * of its script. A run of the live view has `key_events`.
 */
function readScenes(lines) {
  const scenes = [];
  let chapter = "";
  for (const line of lines.trim().split("\n")) {
    const moment = JSON.parse(line);
    if ("chapter" in moment) chapter = moment.chapter;
    else if ("scene" in moment) scenes.push({ commands: [], outcome: [], ...moment, name: moment.scene, chapter, steps: [] });
    else if ("correct" in moment) scenes.at(-1).correct = [];
    else if ("failure" in moment) scenes.at(-1).failure = moment.failure;
    else addMoment(scenes.at(-1).correct ?? scenes.at(-1).steps, moment);
  }
  return scenes;
}

function addMoment(steps, moment) {
  if (steps.at(-1)?.t !== moment.t) steps.push({ t: moment.t, at: null, note: "", text: "", brief: false, moments: [] });
  const step = steps.at(-1);
  if ("note" in moment) step.note = moment.note;
  else if ("sentence" in moment) step.text = moment.sentence;
  else if ("brief" in moment) step.brief = true;
  else if ("at" in moment) step.at = moment.at;
  else step.moments.push(moment);
}

/**
 * The index of the step of the correct run that stands beside this step of the broken run. The runs
 * have the same comments, so they begin and end each part between two comments together.
 */
function counterpart({ steps, correct }, index) {
  const bounds = run => [0, ...run.flatMap(({ note }, at) => note ? [at] : []), run.length];
  const own = bounds(steps), other = bounds(correct);
  const part = own.findLastIndex(first => first <= index), last = other[part + 1] - 1;
  return index === own[part + 1] - 1 ? last : Math.min(other[part] + index - own[part], last);
}

/** The cluster before the first step. */
function emptyCluster(count = 0) {
  const emptyDisk = () => ({ promised: null, mark: 0, trimmed: 0, cells: new Map() });
  const node = () => ({ role: "follows", decided: 0, cut: [], faults: [], disk: emptyDisk(), writing: null, doubtful: null });
  return { nodes: Array.from({ length: count }, node), decided: new Set() };
}

/** Whether a step shows the whole cluster, so that no earlier step matters. */
const isWhole = ({ moments }) => moments.some(moment => "cluster" in moment || "frame" in moment);

/** The cluster after the step with this index. */
function clusterAt(steps, index) {
  let cluster = emptyCluster();
  const first = steps.findLastIndex((step, at) => at <= index && isWhole(step));
  for (const { moments } of steps.slice(Math.max(0, first), index + 1)) {
    for (const moment of moments) {
      if ("cluster" in moment) cluster = emptyCluster(moment.cluster);
      else if ("frame" in moment) cluster = clusterOf(moment.frame);
      else if ("n" in moment) changeNode(cluster, cluster.nodes[moment.n], moment);
    }
  }
  return cluster;
}

function clusterOf(frame) {
  const cluster = emptyCluster(frame.length);
  frame.forEach(({ role, decided, cut, faults, disk, writing }, id) => {
    const node = cluster.nodes[id], isDown = role === "down";
    Object.assign(node, { role, cut, faults, decided: isDown ? disk.mark : decided });
    node[isDown ? "doubtful" : "writing"] = writing;
    write(node.disk, disk);
  });
  for (const { disk } of frame) noteDecided(cluster, disk);
  return cluster;
}

function changeNode(cluster, node, moment) {
  if ("wrote" in moment) {
    node.writing = moment.wrote;
  } else if ("synced" in moment) {
    write(node.disk, node.writing);
    noteDecided(cluster, node.writing);
    node.writing = null;
  } else if ("killed" in moment) {
    node.role = "down";
    node.doubtful = node.writing;
    node.writing = null;
    node.decided = node.disk.mark;
  } else if ("started" in moment) {
    node.disk.cells.clear();
    write(node.disk, moment.started);
    Object.assign(node, { role: "follows", decided: node.disk.mark, doubtful: null });
  } else if ("found" in moment) {
    node.disk.cells.clear();
    write(node.disk, moment.found);
    noteDecided(cluster, moment.found);
    Object.assign(node, { decided: node.disk.mark, doubtful: null });
  } else if ("faults" in moment) {
    node.faults = moment.faults;
  } else if ("role" in moment) {
    node.role = moment.role;
  } else if ("decided" in moment) {
    node.decided = moment.decided;
  } else if ("cut" in moment) {
    node.cut = moment.cut;
  }
}

/** Writes changes to a disk. */
function write(disk, { promised, mark, trimmed, cells }) {
  Object.assign(disk, { promised, mark, trimmed });
  for (const [slot, ballot, value] of cells) disk.cells.set(slot, { ballot, value });
  for (const slot of disk.cells.keys()) if (slot < trimmed) disk.cells.delete(slot);
}

/** A slot is decided for ever once a majority of the disks has it in one ballot. */
function noteDecided(cluster, { cells }) {
  for (const [slot] of cells) {
    if (votesFor(cluster, slot) > cluster.nodes.length / 2) cluster.decided.add(slot);
  }
}

function isDecided(cluster, slot) {
  return cluster.decided.has(slot) || cluster.nodes.some(node => slot < node.disk.mark);
}

/** The number of disks that have the slot in the same ballot. */
function votesFor(cluster, slot) {
  const ballots = cluster.nodes.map(node => node.disk.cells.get(slot)?.ballot).filter(ballot => ballot);
  return Math.max(0, ...ballots.map(one => ballots.filter(other => other === one).length));
}

/** What is wrong with a slot at the step with the number `t`, if anything: "lost" or "decided twice". */
function violationOf({ disagreement, overview }, slot, t) {
  if (slot === disagreement?.slot && t >= disagreement.t) return "decided twice";
  const row = overview?.slots.find(({ first, last }) => first <= slot && slot <= last);
  return row?.violations.findLast(violation => violation.t <= t)?.text;
}

/** What the page shows in one cell. `is` names the state: see `STATES` in draw.js. */
function cellOf(node, slot) {
  const change = (node.writing ?? node.doubtful)?.cells.find(cell => cell[0] === slot);
  if (change) return { is: node.writing ? "wrote" : "doubtful", ballot: change[1], value: change[2] };
  const cell = node.disk.cells.get(slot);
  if (cell) return { is: slot < node.decided ? "decided" : "accepted", ...cell };
  if (slot < node.disk.trimmed) return { is: "trimmed", ballot: null, value: "" };
  if (slot < writtenEnd(node) - SLOTS_RECORDED) return { is: "omitted", ballot: null, value: "" };
  return { is: slot < endOf(node.disk) ? "hole" : "free", ballot: null, value: "" };
}

/** The slot after the last one that a disk holds. */
const endOf = disk => Math.max(disk.trimmed, ...[...disk.cells.keys()].map(slot => slot + 1));

/** The slots that a node has written but not fsynced. */
const unsyncedSlots = node => (node.writing ?? node.doubtful)?.cells.map(([slot]) => slot) ?? [];

/** The slot after the last one that a node has written, with or without an fsync. */
const writtenEnd = node => Math.max(endOf(node.disk), ...unsyncedSlots(node).map(slot => slot + 1));

/** The last slot that a step writes, fsyncs, decides or has a message about; -1 if there is none. */
function slotInPlay(steps, { messages }, index) {
  const slotsOfMoment = moment => {
    if ("wrote" in moment) return moment.wrote.cells.map(([slot]) => slot);
    if ("synced" in moment) return unsyncedSlots(clusterAt(steps, index - 1).nodes[moment.n] ?? {});
    return "decided" in moment ? [moment.decided - 1] : [];
  };
  const own = messages.filter(({ from, to }) => from === index || to === index);
  return Math.max(-1, ...steps[index].moments.flatMap(slotsOfMoment), ...own.map(({ slot }) => slot ?? -1));
}

/** The disks that a moment shows, or the changes to them. */
const disksOf = ({ wrote, started, found, frame }) => frame?.map(node => node.disk) ?? [wrote ?? started ?? found ?? { cells: [] }];

/** The number of slots that a scene uses. */
function slotsOf(steps) {
  let end = 1;
  for (const { moments } of steps) {
    for (const { cells, trimmed } of moments.flatMap(disksOf)) {
      for (const [slot] of cells) end = Math.max(end, slot + 1);
      end = Math.max(end, trimmed ?? 0);
    }
  }
  return end;
}

/** The ballots of a scene, in the order of their appearance. */
function ballotsOf(steps) {
  const of = moment => [moment.sent?.ballot, ...disksOf(moment).map(disk => disk.promised)];
  const ballots = steps.flatMap(step => step.moments.flatMap(of));
  return [...new Set(ballots.filter(ballot => ballot))];
}

/**
 * What the diagram draws: messages, waits for the disk and times when a node is down. Each begins
 * and ends at the index of a step; `to` is null while it lasts. `places` has the column of each step:
 * a step that is only a comment shares the column before it.
 */
function linesOf(steps) {
  const messages = new Map(), waits = [], downs = [], places = [];
  const open = (lines, node) => lines.findLast(line => line.node === node && line.to === null);
  steps.forEach(({ moments, brief }, index) => {
    places.push(index ? places[index - 1] + (moments.length ? 1 : 0) : 0);
    for (const moment of moments) {
      const node = moment.n;
      if ("cluster" in moment) {
        downs.forEach(down => down.to ??= index);
      } else if ("frame" in moment) {
        // A summary may leave out the ends of earlier messages.
        if (brief) messages.forEach(message => message.to ??= index);
        moment.frame.forEach(({ role, writing }, id) => {
          const isDown = role === "down", isWriting = writing && !isDown;
          if (isDown !== Boolean(open(downs, id))) {
            if (isDown) downs.push({ node: id, from: index, to: null });
            else open(downs, id).to = index;
          }
          if (isWriting && !open(waits, id)) waits.push({ node: id, from: index, to: null, ballot: writing.promised, isDone: false });
          else if (!isWriting) Object.assign(open(waits, id) ?? {}, { to: index, isDone: true });
        });
      } else if ("sent" in moment) {
        const { id, to, label, ballot, slot } = moment.sent;
        messages.set(id, { sender: node, receiver: to, label, ballot, slot, from: index, to: null, isLost: false });
      } else if ("got" in moment || "lost" in moment) {
        // The page of a long run may begin after the sending.
        const message = messages.get(moment.got ?? moment.lost) ?? {};
        Object.assign(message, { to: index, isLost: "lost" in moment });
      } else if ("wrote" in moment) {
        if (!open(waits, node)) waits.push({ node, from: index, to: null, ballot: moment.wrote.promised, isDone: false });
      } else if ("synced" in moment) {
        Object.assign(open(waits, node) ?? {}, { to: index, isDone: true });
      } else if ("killed" in moment) {
        Object.assign(open(waits, node) ?? {}, { to: index });
        downs.push({ node, from: index, to: null });
      } else if ("started" in moment) {
        Object.assign(open(downs, node) ?? {}, { to: index });
      }
    }
  });
  return { messages: [...messages.values()], waits, downs, places };
}
