//! A user's actions on the room's page, in a real browser.

use std::thread::sleep;
use std::time::Duration;

use libtest_mimic::Failed;
use serde_json::{Value, json};

use crate::support::browser::{Browser, ENTER};

/// A tab. Each host name has its own storage, so tabs at different names stand for different
/// browsers. Names under `.example` lead to the loopback address, and count as insecure.
pub(super) struct Person<'b> {
    browser: &'b Browser,
    tab: String,
}

impl<'b> Person<'b> {
    /// Opens an address in a new tab.
    pub(super) fn open(browser: &'b Browser, address: &str) -> Result<Person<'b>, Failed> {
        let person = Person { browser, tab: browser.new_tab()? };
        person.front()?.go(address)?;
        Ok(person)
    }

    /// Opens an address in a new tab that has the size of a phone.
    pub(super) fn on_phone(browser: &'b Browser, address: &str) -> Result<Person<'b>, Failed> {
        let person = Person::open(browser, "about:blank")?;
        let size = json!({ "width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": true });
        browser.command("Emulation.setDeviceMetricsOverride", &size)?;
        browser.go(address)?;
        Ok(person)
    }

    /// Switches to this tab.
    pub(super) fn front(&self) -> Result<&'b Browser, Failed> {
        self.browser.turn_to(&self.tab)?;
        Ok(self.browser)
    }
}

impl Browser {
    /// Waits until a visible element of this selector contains the text.
    pub(crate) fn sees(&self, selector: &str, text: &str) -> Result<(), Failed> {
        let (selector, text) = (json!(selector), json!(text));
        self.wait_for(&format!(
            "[...document.querySelectorAll({selector})]
                .some(it => it.checkVisibility() && it.textContent.includes({text}))"
        ))
    }

    /// Waits until no visible element has this selector.
    pub(super) fn sees_no(&self, selector: &str) -> Result<(), Failed> {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        self.wait_for(&format!("!{all}.some(it => it.checkVisibility())"))
    }

    /// Waits until the selector has elements, and the top and bottom of each are in sight.
    pub(super) fn sees_whole(&self, selector: &str) -> Result<(), Failed> {
        self.wait_for(&format!(
            "(all => all.length && all.every(it => {{
                const {{ x, width, top, bottom }} = it.getBoundingClientRect();
                const isAt = y => it.contains(document.elementFromPoint(x + width / 2, y));
                return isAt(top + 2) && isAt(bottom - 2);
            }}))([...document.querySelectorAll({})])",
            json!(selector)
        ))
    }

    /// Waits until neither the document nor the storage has this text.
    pub(super) fn forgets(&self, text: &str) -> Result<(), Failed> {
        let stored = "JSON.stringify([{ ...localStorage }, { ...sessionStorage }])";
        let all = format!("(document.documentElement.outerHTML + {stored})");
        self.wait_for(&format!("!{all}.includes({})", json!(text)))
    }

    /// Replaces the text of a field, as pasting does.
    pub(super) fn fill(&self, field: &str, text: &str) -> Result<(), Failed> {
        self.sees(field, "")?;
        let field = format!("document.querySelector({})", json!(field));
        self.run(&format!("{field}.focus(); {field}.select()"))?;
        self.command("Input.insertText", &json!({ "text": text })).map(drop)
    }

    /// Fills a field, and presses Enter.
    pub(crate) fn submit(&self, field: &str, text: &str) -> Result<(), Failed> {
        self.fill(field, text)?;
        self.press(&ENTER.to_string())
    }

    /// Answers the page's question for a name.
    pub(crate) fn join(&self, name: &str) -> Result<(), Failed> {
        self.submit("#name", name)?;
        self.sees("#me", &format!("You are {name}"))?;
        self.sees_no("#naming")
    }

    /// Signs out, and waits until the page asks the next person for a name.
    pub(super) fn sign_out(&self) -> Result<(), Failed> {
        self.run("window.isOld = true; naming.open || me.click()")?;
        self.click("#leaving summary")?;
        self.click("#sign-out")?;
        self.wait_for("!window.isOld")?;
        self.sees("#naming-title", "What is your name?")
    }

    /// Signs in as a moderator.
    pub(super) fn moderate(&self, secret: &str) -> Result<(), Failed> {
        self.click("#me")?;
        self.click("#moderating summary")?;
        self.submit("#moderator", secret)?;
        self.sees("#me", "(moderator)")
    }

    /// Sends a line, waits until the log has it, and returns its slot.
    pub(crate) fn say(&self, text: &str) -> Result<u64, Failed> {
        self.submit("#text", text)?;
        self.slot_of(text)
    }

    /// Waits until the log has a line, and returns its slot.
    pub(crate) fn slot_of(&self, text: &str) -> Result<u64, Failed> {
        let line = format!(
            "[...document.querySelectorAll('#lines .text')].find(it => it.textContent === {})",
            json!(text)
        );
        self.wait_for(&line)?;
        let slot = self.run(&format!("return Number({line}.closest('li').id)"))?;
        Ok(slot.as_u64().ok_or("a slot")?)
    }

    /// Opens a poll with these choices, one a line.
    pub(super) fn ask(&self, question: &str, choices: &str) -> Result<(), Failed> {
        self.click("#ask")?;
        if !choices.is_empty() {
            self.fill("#choices", choices)?;
        }
        self.fill("#question", question)?;
        self.click("#asking .main")
    }

    /// Clicks a button that asks once, and confirms slowly enough not to double-click.
    pub(super) fn confirm(&self, button: &str) -> Result<(), Failed> {
        self.click(button)?;
        sleep(Duration::from_millis(600));
        self.click(button)
    }

    /// Returns the point at this share of an element's width, and at half of its height.
    pub(super) fn point_of(&self, selector: &str, share: f64) -> Result<Value, Failed> {
        self.sees(selector, "")?;
        self.run(&format!(
            "const box = document.querySelector({}).getBoundingClientRect();
             return {{ x: box.x + box.width * {share}, y: box.y + box.height / 2 }}",
            json!(selector)
        ))
    }

    /// Double-clicks at this share of an element's width.
    pub(super) fn double_click(&self, selector: &str, share: f64) -> Result<(), Failed> {
        let point = self.point_of(selector, share)?;
        for count in [1, 2] {
            for kind in ["mousePressed", "mouseReleased"] {
                let (x, y) = (&point["x"], &point["y"]);
                let event =
                    json!({ "type": kind, "x": x, "y": y, "button": "left", "clickCount": count });
                self.command("Input.dispatchMouseEvent", &event)?;
            }
        }
        Ok(())
    }

    /// Closes the first open poll.
    pub(super) fn close_poll(&self) -> Result<(), Failed> {
        self.confirm(".poll .close")
    }

    /// Breaks the tab's connection, and keeps it broken until [`Browser::reconnect`].
    pub(super) fn disconnect(&self) -> Result<(), Failed> {
        // The page reveals its socket when it sends a request.
        self.run(
            "const { send } = WebSocket.prototype;
             WebSocket.prototype.send = function () {
                 WebSocket.prototype.send = send;
                 window.Socket = WebSocket;
                 window.WebSocket = { OPEN: Socket.OPEN };
                 this.close();
             };
             query.value = 'anything';
             document.getElementById('searching-form').requestSubmit()",
        )?;
        self.sees("#since", "No connection since")
    }

    pub(super) fn reconnect(&self) -> Result<(), Failed> {
        self.run("window.WebSocket = Socket; dispatchEvent(new Event('online'))")?;
        self.sees_no("#silence")
    }

    pub(super) fn hide(&self, slot: u64) -> Result<(), Failed> {
        self.click(&format!("[id='{slot}'] .hide"))?;
        self.click("#hide")
    }

    /// Loads the page again.
    pub(super) fn reload(&self) -> Result<(), Failed> {
        self.run("window.isOld = true; location.reload()")?;
        self.wait_for("!window.isOld && !document.getElementById('unloaded')")
    }

    /// Returns the log as the page shows it: slots, names and texts.
    pub(crate) fn lines(&self) -> Result<Value, Failed> {
        self.run(
            "return [...document.querySelectorAll('#lines li[id]')].map(it =>
                [Number(it.id), ...['b', '.text'].map(part => it.querySelector(part).textContent)])",
        )
    }

    /// Runs a script that may await, and checks that it returns no faults.
    pub(super) fn check(&self, script: &str) -> Result<(), Failed> {
        assert_eq!(self.run(&format!("return (async () => {{ {script} }})()"))?, json!([]));
        Ok(())
    }
}
