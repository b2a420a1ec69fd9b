// The moderator's list of names, in which many names are freed or blocked at once.

import { $, button, carefulButton, make } from "./dom.js";
import { bytes } from "./session.js";
import { counted, dated } from "./texts.js";
import { folded } from "./words.js";

/** The number of rows that are added to the document at once. */
const ROWS = 500;

/** The maximum size of the names in one action. A gateway takes messages of 16 KiB. */
const PART_BYTES = 12_000;

const ORDERS = {
  newest: (one, other) => (other.claim ?? -1) - (one.claim ?? -1),
  unused: (one, other) => (one.used ?? 0) - (other.used ?? 0),
};

const HOLDERS = { blocked: "blocked", token: "API token" };

/** Splits names into lists that each fit into a message. */
function parts(names) {
  const all = [];
  let size = Infinity;
  for (const name of names) {
    const more = bytes(JSON.stringify(name)) + 1;
    if (size + more > PART_BYTES) {
      all.push([]);
      size = 0;
    }
    all.at(-1).push(name);
    size += more;
  }
  return all;
}

export class Names {
  /** `on.act` submits an action, and `on.send` sends a message. */
  constructor(on) {
    this.on = on;
    /** The moderator's own name. */
    this.own = null;
    /** The last whole list, and the parts of the next one. */
    this.rows = [];
    this.arriving = [];
    this.selected = new Set();
    /** Whether an action of the moderator has no answer yet. */
    this.isBusy = false;
    /** The names in the answered parts of the present actions, by the kind of action. */
    this.done = {};
    this.limit = ROWS;
    // A selection never includes names that the filters leave out.
    for (const id of ["name-filter", "name-after"]) {
      $(id).oninput = () => this.select([]);
    }
    $("name-order").onchange = () => this.draw();
    $("unblock").onchange = $("hide-all").onchange = () => this.drawCount();
    $("all-names").onchange = () => this.select($("all-names").checked ? this.listed() : []);
    $("more-names").onclick = () => {
      this.limit += ROWS;
      this.draw();
    };
    const action = (id, label) => {
      const submit = () => this.submit(`${id}_names`);
      return Object.assign(carefulButton("quiet", label, `Really ${id}?`, submit), { id });
    };
    $("name-actions").append(action("free", "Free"), action("block", "Block"));
    $("managing").addEventListener("close", () => $("managing").open || this.show([]));
  }

  open() {
    $("name-filter").value = $("name-after").value = "";
    $("hide-all").checked = false;
    this.limit = ROWS;
    this.show([]);
    $("name-count").textContent = "Loading…";
    this.load();
  }

  load() {
    if ($("managing").open) this.on.send("names");
  }

  /** Drops the parts of a list whose connection was lost, and asks again. */
  resume() {
    this.arriving = [];
    this.load();
  }

  /** Loads the list again when the last action has its answer. */
  setBusy(isBusy) {
    if (this.isBusy && !isBusy) this.load();
    if (!isBusy) this.done = {};
    this.isBusy = isBusy;
  }

  /** Records a successful action. If it is a part of a long list, returns the list so far. */
  withEarlierParts(action) {
    const [[kind, { names }]] = Object.entries(action);
    if (!names) return action;
    this.done[kind] = [...this.done[kind] ?? [], ...names];
    return { [kind]: { names: this.done[kind] } };
  }

  onNames({ rows, last }) {
    this.arriving.push(...rows);
    if (last) this.show(this.arriving.splice(0));
  }

  show(rows) {
    this.rows = rows;
    this.selected = new Set(rows.map(it => it.name).filter(name => this.selected.has(name)));
    this.draw();
  }

  /** Returns the rows that pass the filters, in their order. */
  listed() {
    const [part, after] = [folded($("name-filter").value), Date.parse($("name-after").value)];
    const passes = it => folded(it.name).includes(part) && (!after || it.since >= after);
    return this.rows.filter(passes).sort(ORDERS[$("name-order").value]);
  }

  /** Selects rows, except the own name and those of programs, which need a tick of their own. */
  select(rows) {
    const others = rows.filter(it => it.name !== this.own && it.holder !== "token");
    this.selected = new Set(others.map(it => it.name));
    this.draw();
  }

  selectedBlocks() {
    return this.rows.filter(it => it.holder === "blocked" && this.selected.has(it.name)).map(it => it.name);
  }

  submit(kind) {
    $("manage-status").className = "soft";
    $("manage-status").textContent = "Waiting for the server…";
    const hide = $("hide-all").checked;
    const kept = new Set(kind === "free_names" && !$("unblock").checked ? this.selectedBlocks() : []);
    // Blocking a name again hides its messages, and keeps the block.
    for (const names of parts(hide ? kept : [])) this.on.act({ block_names: { names, hide } });
    const others = [...this.selected].filter(name => !kept.has(name));
    for (const names of parts(others)) this.on.act({ [kind]: { names, hide } });
    $("hide-all").checked = false;
    $("name-count").focus();
    this.select([]);
  }

  draw() {
    const listed = this.listed();
    const rows = listed.slice(0, this.limit).map((row, at) => this.row(row, () => {
      this.select(listed.slice(0, at + 1));
      $("name-rows").children[at].querySelector("button").focus();
    }));
    $("name-rows").replaceChildren(...rows);
    $("more-names").hidden = listed.length <= this.limit;
    this.count = listed.length;
    this.drawCount();
  }

  drawCount() {
    const { size } = this.selected;
    const nothing = this.rows.length ? "No matching names." : "No names are in use.";
    $("name-count").textContent = this.count ? `${size} of ${counted(this.count, "name")} selected` : nothing;
    $("all-names").checked = size > 0;
    $("all-names").indeterminate = size > 0 && size < this.count;
    const blocks = this.selectedBlocks().length;
    $("unblock").checked &&= blocks > 0;
    $("unblock").parentElement.hidden = !blocks;
    $("unblock-text").textContent = `Also lift the block of ${counted(blocks, "selected name")} when freeing`;
    $("block").disabled = !size;
    $("free").disabled = !size || (size === blocks && !$("unblock").checked && !$("hide-all").checked);
  }

  row({ name, holder, since, used, lines }, selectUpToHere) {
    const box = make("input", { type: "checkbox", checked: this.selected.has(name) });
    box.onchange = () => {
      if (box.checked) this.selected.add(name);
      else this.selected.delete(name);
      this.drawCount();
    };
    const remark = HOLDERS[holder] ?? (name === this.own ? "you" : "");
    const label = make("label", {}, box, make("bdi", {}, name), make("small", {}, remark));
    const facts = [
      since && `joined ${dated(since)}`,
      used ? `last used ${dated(used)}` : "last used: unknown",
      lines !== null && counted(lines, "message"),
    ];
    const range = button("plain", "Select up to here", selectUpToHere);
    return make("li", {}, label, range, make("small", {}, facts.filter(Boolean).join(" · ")));
  }
}
