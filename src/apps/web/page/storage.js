// The values that outlive a page. If the browser blocks its storage, they last until a reload.

/** Rooms under different paths of one host share the browser's storage. */
const PREFIX = `indelible:${location.pathname}:`;

class Store {
  constructor(area) {
    this.area = area;
    /** The values that the browser has refused to store. */
    this.refused = new Map();
  }

  get(key) {
    if (this.refused.has(key)) return this.refused.get(key);
    try {
      return JSON.parse(window[this.area].getItem(PREFIX + key));
    } catch {
      return null;
    }
  }

  /** Stores a value; `null` removes it. Returns false if the browser refuses. */
  set(key, value) {
    try {
      if (value === null) window[this.area].removeItem(PREFIX + key);
      else window[this.area].setItem(PREFIX + key, JSON.stringify(value));
      this.refused.delete(key);
      return true;
    } catch {
      this.refused.set(key, value);
      return false;
    }
  }

  /** Calls `handler` when another tab changes this key. */
  watch(key, handler) {
    addEventListener("storage", event => {
      if (event.key === PREFIX + key) handler();
    });
  }
}

/** The values of all tabs of this browser. */
export const browser = new Store("localStorage");

/** The values of this tab. */
export const tab = new Store("sessionStorage");

const lastSignOut = () => browser.get("signed-out") ?? "never";
const signOutAtLoad = lastSignOut();

/** Whether somebody has signed out of this browser since the page was loaded. */
export const missedSignOut = () => lastSignOut() !== signOutAtLoad;

// A tab that showed another site during a sign-out still has the unsent text of the former user.
if ((tab.get("signed-out") ?? signOutAtLoad) !== signOutAtLoad) {
  for (const key of ["draft", "session", "reads", "claim"]) tab.set(key, null);
}
tab.set("signed-out", signOutAtLoad);

export const isBlocked = ![browser, tab].every(it => it.set("probe", 1) && it.set("probe", null));
