// The invitation to the room: its link and a QR code, in their dialog and beside a projected poll.

import { $ } from "./dom.js";
import { invitation } from "./fragment.js";
import { browser } from "./storage.js";

/** The width of the white border that a scanner needs, in modules. */
const BORDER = 4;

/** The pause in typing after which the page asks for a new QR code. */
const PAUSE = 300;

const codes = document.querySelectorAll(".qr");

const isShown = () => document.querySelector("dialog[open] .qr") !== null;

const isLoopback = host => /^(127\.[\d.]+|0\.0\.0\.0|\[::1?\]|(.+\.)?localhost)$/.test(host);

/** Returns the page at an address as people type it; null if that is no address. */
function pageAt(text) {
  try {
    const url = new URL(text.includes("://") ? text : `${location.protocol}//${text}`);
    if (!/^https?:$/.test(url.protocol)) return null;
    return new URL(url.pathname.replace(/\/?$/, "/"), url.origin);
  } catch {
    return null;
  }
}

export class Invitation {
  /** `send` sends a message. */
  constructor(send) {
    this.send = send;
    this.hasCode = false;
    for (const opener of document.querySelectorAll(".invite")) opener.onclick = () => this.open();
    $("address").oninput = () => {
      browser.set("address", $("address").value.trim() || null);
      this.draw(PAUSE);
    };
    $("copy-invitation").onclick = () => {
      $("invitation").select();
      // Without TLS, there is no `navigator.clipboard`.
      $("copy-invitation").textContent = document.execCommand("copy") ? "Copied" : "Copy";
    };
  }

  /** Handles the greeting. Only a room with a join code gives a pass. */
  onRoom({ pass, login }) {
    this.hasCode = Boolean(pass);
    $("invitation").labels[0].textContent =
      `Anyone with this link${login ? " and a login" : ""} can join the room.`;
    // The join code may be a new one.
    if (isShown()) this.draw(0);
  }

  open() {
    $("inviting").showModal();
    this.show();
  }

  /** Fills a dialog that has just opened. */
  show() {
    $("address").value = browser.get("address") ?? location.origin + location.pathname;
    this.draw(0);
  }

  draw(pause) {
    const [page, code] = [pageAt($("address").value.trim()), this.hasCode && browser.get("code")];
    $("invitation").value = page ? invitation(page.href, code) : "";
    for (const line of document.querySelectorAll(".code")) {
      line.lastChild.textContent = code || "";
      line.hidden = !code;
    }
    $("copy-invitation").textContent = "Copy";
    const local = "This address works only on this computer. Enter an address that others can " +
      "reach. The gateway prints one at startup if it runs as “indelible local --web " +
      "0.0.0.0:7080” or “indelible web --listen 0.0.0.0:7080”.";
    const warning = page && isLoopback(page.hostname) ? local : "";
    $("invitation-error").textContent = page ? warning : "Enter an address, such as 10.0.0.1:7080.";
    $("projected-address").textContent = page?.href.replace(/^http:\/\/|\/$/g, "") ?? "";
    $("projected-fault").hidden = Boolean(page) && !warning;
    for (const qr of codes) qr.classList.add("stale");
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.resume(), pause);
  }

  /** Asks for the QR code, also again on a new connection. */
  resume() {
    if (isShown() && $("invitation").value) this.send({ qr: $("invitation").value });
  }

  onQr({ text, rows }) {
    if (text !== $("invitation").value) return;
    if (!rows.length) {
      $("invitation-error").textContent = "This link is too long for a QR code.";
      return;
    }
    const runs = (row, y) => [...row.matchAll(/1+/g)]
      .map(({ 0: run, index }) => `M${index + BORDER} ${y + BORDER}h${run.length}v1h-${run.length}z`);
    const size = rows.length + 2 * BORDER;
    for (const qr of codes) {
      qr.setAttribute("viewBox", `0 0 ${size} ${size}`);
      qr.firstElementChild.setAttribute("d", rows.flatMap(runs).join(""));
      qr.classList.remove("stale");
    }
  }
}
