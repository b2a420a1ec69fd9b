// The export of the log and of poll results. The gateway sends a CSV file in parts, and the page
// joins them and saves the file.

import { $, make } from "./dom.js";
import { counted } from "./texts.js";

/** The time for which the browser may still read a saved file. */
const SAVING = 60_000;

export class Export {
  /** `send` sends a message. */
  constructor(send) {
    this.send = send;
    /** The running export: its table, its cursor, and the parts and the number of rows so far. */
    this.job = null;
    $("export").onclick = () => $("exporting").showModal();
    $("export-log").onclick = () => this.start("log");
    $("export-results").onclick = () => this.start("results");
    $("exporting").addEventListener("close", () => this.reset());
  }

  onRoom({ name, polls }) {
    this.room = name;
    $("export-results").hidden = !polls;
  }

  reset() {
    this.job = null;
    $("exported").textContent = "";
  }

  start(table) {
    this.job = { table, from: null, parts: [], rows: 0 };
    $("exported").textContent = "Exporting…";
    this.resume();
  }

  /** Asks for the next parts, also again on a new connection. */
  resume() {
    if (this.job) this.send({ export: { table: this.job.table, from: this.job.from } });
  }

  onPart({ table, from, csv, rows, next, pauses }) {
    const { job } = this;
    if (job?.table !== table || job.from !== from) return;
    job.parts.push(csv);
    job.rows += rows;
    job.from = next;
    if (next === null) {
      this.save(job);
    } else if (pauses) {
      $("exported").textContent = `Exporting… ${counted(job.rows, "row")} so far.`;
      this.resume();
    }
  }

  save({ table, parts, rows }) {
    this.job = null;
    const href = URL.createObjectURL(new Blob(parts, { type: "text/csv;charset=utf-8" }));
    const download = `${this.room}-${table}.csv`;
    make("a", { href, download }).click();
    setTimeout(() => URL.revokeObjectURL(href), SAVING);
    $("exported").textContent = `Exported ${counted(rows, "row")} to ${download}.`;
  }
}
