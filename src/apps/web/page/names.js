// The moderator's list of names, in which many names are freed or blocked at once.

import { $, button, make, onSubmit } from "./dom.js";
import { carefulButton } from "./mistaps.js";
import { bytes } from "./session.js";
import { counted, dated, ofNames, ofSuccess } from "./texts.js";
import { ownClaims } from "./users.js";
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

const nameOf = row => row.name;

/** Returns the value that the names of one browser share. Any other name stands for itself. */
export const ownerOf = row => row.browser ?? row.name;

/** Returns the kind, the names and the options of an action on a list of names; null for others. */
function listOf(action) {
  const [[kind, value]] = Object.entries(action);
  return value.names ? { kind, ...value } : null;
}

/** Returns the sentence about selected names that somebody else has freed. */
const ofSkipped = names =>
  `Skipped ${ofNames(names)}: already freed, so nothing was hidden or blocked for ${names.length === 1 ? "that name" : "those names"}.`;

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
  /** `on.act` submits an action, and `on.send` sends a message. `on.listed` gets each list that
   * arrives while this dialog is closed. */
  constructor(on) {
    this.on = on;
    /** The last whole list, and the parts of the next one. */
    this.rows = [];
    this.arriving = [];
    /** The rows of each value of `ownerOf`, and the values that belong to the moderator. */
    this.byOwner = new Map();
    this.own = new Set();
    this.selected = new Set();
    /** The kind of action for which the dialog of affected names asks. */
    this.asked = null;
    /** Whether an action of the moderator has no answer yet. */
    this.isBusy = false;
    /** The names in the answered parts of the present actions, by the kind of action. */
    this.done = {};
    /** The selected names that were left out because somebody else had freed them. */
    this.skipped = [];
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
      const element = carefulButton("quiet", label, `Really ${id}?`, () => this.confirm(id));
      // Names may have come or gone since the list was loaded.
      element.addEventListener("click", () => element.matches(".final") && this.load());
      return Object.assign(element, { id });
    };
    $("name-actions").append(action("free", "Free"), action("block", "Block"));
    onSubmit("affecting-form", () => {
      $("affecting").close();
      this.submit(this.asked);
    });
    $("affecting").addEventListener("close", () => $("affecting").open || $("affected").replaceChildren());
    $("managing").addEventListener("close", () => {
      if ($("managing").open) return;
      $("affecting").close();
      this.clear();
    });
  }

  open() {
    $("name-filter").value = $("name-after").value = "";
    $("hide-all").checked = false;
    this.limit = ROWS;
    this.clear();
    $("name-count").textContent = "Loading…";
    this.load();
  }

  clear() {
    this.selected.clear();
    this.show([]);
  }

  load() {
    // The dialog of a message lists names too, once the moderator checks one of its options.
    if ($("managing").open || $("hiding").matches("[open]:has(:checked)")) this.on.send("names");
  }

  /** Drops the parts of a list whose connection was lost, and asks again. */
  resume() {
    this.arriving = [];
    this.load();
  }

  /** Loads the list again when the last action has its answer. */
  setBusy(isBusy) {
    if (this.isBusy && !isBusy) {
      [this.done, this.skipped] = [{}, []];
      this.load();
    }
    this.isBusy = isBusy;
  }

  /** Records a successful action on a list of names, which may be a part of a long list. Returns
   * the outcome so far, or null for any other action. */
  ofSuccess(action, skipped = []) {
    const list = listOf(action);
    if (!list) return null;
    const { kind, names } = list;
    this.done[kind] = [...this.done[kind] ?? [], ...names.filter(name => !skipped.includes(name))];
    this.skipped.push(...skipped);
    const outcome = ofSuccess({ [kind]: { names: this.done[kind] } });
    return this.skipped.length ? `${outcome} ${ofSkipped(this.skipped)}` : outcome;
  }

  /** Restores the selection of a rejected action, so that the moderator can try again. */
  selectAgain(action) {
    const list = listOf(action);
    if (!list || !$("managing").open) return;
    const names = new Set(list.names);
    for (const { name } of this.rows) if (names.has(name)) this.selected.add(name);
    $("hide-all").checked = list.hide;
    this.draw();
  }

  onNames({ rows, last }) {
    this.arriving.push(...rows);
    if (!last) return;
    const all = this.arriving.splice(0);
    if ($("managing").open) this.show(all);
    else this.on.listed(all);
  }

  show(rows) {
    // A freed name leaves the selection, even if somebody has claimed it again.
    const claims = new Map(rows.map(row => [row.name, row.claim]));
    const gone = this.selectedRows().filter(row => claims.get(row.name) !== row.claim).map(nameOf);
    for (const name of gone) this.selected.delete(name);
    if (gone.length) {
      this.skipped.push(...gone);
      $("manage-status").className = "soft";
      $("manage-status").textContent = ofSkipped(this.skipped);
    }
    this.rows = rows;
    this.byOwner = new Map(rows.map(row => [ownerOf(row), []]));
    for (const row of rows) this.byOwner.get(ownerOf(row)).push(row);
    const own = ownClaims();
    this.own = new Set(rows.filter(row => own.includes(row.claim)).map(ownerOf));
    this.draw();
    if ($("affecting").open) this.drawAffected();
  }

  /** Returns the other rows of the same browser. */
  othersOf(row) {
    return this.byOwner.get(ownerOf(row)).filter(other => other !== row);
  }

  remarkOf(row) {
    return HOLDERS[row.holder] ?? (this.own.has(ownerOf(row)) ? "you" : "");
  }

  /** Returns the rows that pass the filters, in their order. */
  listed() {
    const [part, after] = [folded($("name-filter").value), Date.parse($("name-after").value)];
    const passes = it => folded(it.name).includes(part) && (!after || it.since >= after);
    return this.rows.filter(passes).sort(ORDERS[$("name-order").value]);
  }

  /** Selects rows, except the moderator's own names and those of programs, which need a tick of
   * their own. */
  select(rows) {
    const others = rows.filter(row => !this.own.has(ownerOf(row)) && row.holder !== "token");
    this.selected = new Set(others.map(nameOf));
    if (!this.isBusy) this.skipped = [];
    this.draw();
  }

  selectedRows() {
    return this.rows.filter(row => this.selected.has(row.name));
  }

  selectedBlocks() {
    return this.selectedRows().filter(row => row.holder === "blocked").map(nameOf);
  }

  /** Returns the unselected rows that share a browser with a selected one. */
  affected() {
    const owners = new Set(this.selectedRows().map(ownerOf));
    return this.rows.filter(row => owners.has(ownerOf(row)) && !this.selected.has(row.name));
  }

  /** Submits `free` or `block`, but asks first if that can affect unselected names. */
  confirm(verb) {
    const appliesToBrowsers = verb === "block" || $("hide-all").checked;
    if (!appliesToBrowsers || !this.affected().length) {
      this.submit(verb);
      return;
    }
    this.asked = verb;
    this.drawAffected();
    $("affecting").showModal();
  }

  drawAffected() {
    const blocks = this.asked === "block";
    const effects = [
      blocks && "They will be locked out.",
      $("hide-all").checked && "Their messages and polls will be hidden, which cannot be undone.",
    ];
    const who = "These names are not selected, but share a browser with a selected name.";
    $("affecting-rule").textContent = [who, ...effects].filter(Boolean).join(" ");
    $("affected").replaceChildren(...this.affected().map(row => {
      const selected = this.othersOf(row).map(nameOf).filter(name => this.selected.has(name));
      const facts = [this.remarkOf(row), `same browser as ${ofNames(selected)}`].filter(Boolean);
      return make("li", {}, make("b", { dir: "auto" }, row.name), make("small", {}, facts.join(" · ")));
    }));
    $("affect").textContent = blocks ? "Block anyway" : "Hide and free anyway";
  }

  submit(verb) {
    const kind = `${verb}_names`;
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

  row(row, selectUpToHere) {
    const { name, since, used, lines } = row;
    const box = make("input", { type: "checkbox", checked: this.selected.has(name) });
    box.onchange = () => {
      if (box.checked) this.selected.add(name);
      else this.selected.delete(name);
      this.drawCount();
    };
    const label = make("label", {}, box, make("bdi", {}, name), make("small", {}, this.remarkOf(row)));
    const facts = [
      since && `joined ${dated(since)}`,
      used ? `last used ${dated(used)}` : "last used: unknown",
      lines !== null && counted(lines, "message"),
    ];
    const range = button("plain", "Select up to here", selectUpToHere);
    const others = this.othersOf(row).map(nameOf);
    const shared = others.length ? [make("small", { className: "shared" }, `Same browser as ${ofNames(others)}`)] : [];
    return make("li", {}, label, range, make("small", {}, facts.filter(Boolean).join(" · ")), ...shared);
  }
}
