//! A one-node cluster with a gateway and a browser, for tests of a single behavior.

use libtest_mimic::Failed;
use serde_json::{Value, json};

use super::person::Person;
use super::running_all;
use crate::support::TestCluster;
use crate::support::browser::Browser;
use crate::web::gateway::tab::{Tab, Web};

pub(super) const SECRET: &str = "chalk-and-talk";

impl Tab {
    /// Opens a yes/no poll that outlasts the test.
    pub(super) async fn ask(&mut self, question: &str) -> Result<(), Failed> {
        let ask = json!({ "ask": { "question": question, "seconds": 86400 } });
        assert_eq!(self.act(ask).await?, Value::Null);
        Ok(())
    }
}

pub(super) struct Room {
    pub(super) browser: Browser,
    pub(super) gateway: Web,
    pub(super) cluster: TestCluster,
}

impl Room {
    /// Starts a room whose gateway has these further flags.
    pub(super) async fn start(flags: &str) -> Result<Room, Failed> {
        let cluster = running_all(1).await?;
        let gateway = Web::of(&[&cluster], &format!("--host=a.example,b.example {flags}"))?;
        Ok(Room { browser: Browser::start()?, gateway, cluster })
    }

    /// Starts a room, and opens the moderator's tab in browser `a`.
    pub(super) async fn moderated() -> Result<Room, Failed> {
        let room = Room::start(&format!("--moderator-secret={SECRET}")).await?;
        room.join("a", "Ms Lee")?;
        room.browser.moderate(SECRET)?;
        Ok(room)
    }

    /// Connects a user without a browser.
    pub(super) async fn visitor(&self, name: &str) -> Result<Tab, Failed> {
        let mut tab = self.gateway.tab(json!({})).await?;
        tab.claim(name).await?;
        Ok(tab)
    }

    /// Connects a second moderator without a browser.
    pub(super) async fn assistant(&self) -> Result<Tab, Failed> {
        let mut tab = self.gateway.tab(json!({})).await?;
        tab.send(json!({ "moderate": SECRET })).await?;
        tab.when("you", |you| you["moderator"] == true).await?;
        Ok(tab)
    }

    /// Returns the address for the host `a` or `b`, which stand for two browsers.
    pub(super) fn address(&self, host: &str) -> String {
        format!("http://{host}.example:{}/", self.gateway.port)
    }

    /// Opens the room in a new tab, and chooses a name.
    pub(super) fn join(&self, host: &str, name: &str) -> Result<Person<'_>, Failed> {
        let person = Person::open(&self.browser, &self.address(host))?;
        self.browser.join(name)?;
        Ok(person)
    }
}
