// What the person misses while looking elsewhere: the tab's title, and notifications on request.

import { $ } from "./dom.js";
import { notify, succeed } from "./status.js";
import { browser } from "./storage.js";
import { isMentioned } from "./words.js";

/** The maximum number of unread mentions that the page remembers. */
const MENTIONS = 100;

const isAway = () => document.hidden || !document.hasFocus();

const isOn = () => browser.get("notify") === true && window.Notification?.permission === "granted";

export class Attention {
  /** `go` is called with `{ slot }` or `{ poll }` when the person clicks a notification. */
  constructor(go) {
    this.go = go;
    this.room = "Room";
    /** The number of unread lines. */
    this.count = 0;
    /** The newest unread mentions, and the ids of open polls that came while the person was away. */
    this.mentions = [];
    this.polls = new Set();
    /** The newest notification of each kind. A flood thus shows two at most. */
    this.shown = {};
    $("notify").onclick = () => this.toggle();
    browser.watch("notify", () => this.drawSwitch());
    const onReturn = () => document.hidden || this.onPolls([], []);
    addEventListener("focus", onReturn);
    document.addEventListener("visibilitychange", onReturn);
    this.drawSwitch();
  }

  setRoom(name) {
    this.room = name;
    this.draw();
  }

  /** Handles the number of unread lines. `isFollowing` means that the reader has seen all lines. */
  onRead(count, isFollowing) {
    this.count = count;
    if (isFollowing) this.mentions = [];
    this.draw();
  }

  /** Handles new lines of others. */
  onLines(lines, reader) {
    const mentions = lines.filter(line => reader && isMentioned(line.text, reader));
    this.mentions = [...this.mentions, ...mentions].slice(-MENTIONS);
    const last = mentions.at(-1);
    if (!last) return;
    this.notified = last;
    this.show("slot", last.slot, `${last.name} mentioned you`, last.text);
  }

  /** Withdraws the mentions for which `isHidden` is true. */
  remove(isHidden) {
    if (this.notified && isHidden(this.notified)) this.shown.slot?.close();
    this.mentions = this.mentions.filter(line => !isHidden(line));
    this.draw();
  }

  /** Handles the polls that wait for the person's vote, and the new ones among them. */
  onPolls(waiting, news) {
    for (const { id } of isAway() ? news : []) this.polls.add(id);
    this.polls = new Set(waiting.map(poll => poll.id).filter(id => this.polls.has(id)));
    if (!this.polls.has(this.shown.poll?.data)) this.shown.poll?.close();
    if (news.length) this.show("poll", news.at(-1).id, "New poll", news.at(-1).question);
    this.draw();
  }

  show(kind, data, title, body) {
    if (!isOn() || !isAway()) return;
    this.shown[kind]?.close();
    try {
      // The tag joins the notifications of several tabs.
      const tag = `${location.pathname} ${kind} ${data}`;
      this.shown[kind] = new Notification(`${title} · ${this.room}`, { body, data, tag });
      this.shown[kind].onclick = () => {
        focus();
        this.go({ [kind]: data });
      };
    } catch {
      // Browsers on phones show only the notifications of installed applications.
      browser.set("notify", null);
      this.drawSwitch();
      notify("This browser cannot show notifications from web pages. Watch the tab title instead.");
    }
  }

  async toggle() {
    const options = { topic: "notify" };
    if (isOn()) {
      browser.set("notify", null);
    } else if (!isSecureContext || !window.Notification) {
      const cause = isSecureContext
        ? "This browser does not support notifications"
        : "Notifications require HTTPS";
      notify(`${cause}. The tab title still alerts you to mentions and polls.`, options);
    } else if (await Notification.requestPermission() === "granted") {
      browser.set("notify", true);
      succeed("You will get notifications while this tab is open.");
    } else {
      notify("Notifications are blocked. Allow them in your browser's site settings.", options);
    }
    this.drawSwitch();
  }

  drawSwitch() {
    $("notify").textContent = isOn() ? "Stop notifications" : "Notify me of mentions and polls";
  }

  draw() {
    const parts = [this.mentions.length && "Mention", this.polls.size && "New poll", this.room];
    const title = `${this.count ? `(${this.count}) ` : ""}${parts.filter(Boolean).join(" · ")}`;
    if (document.title !== title) document.title = title;
  }
}
