//! A one-node cluster with a gateway and a browser, for tests of a single behavior.

use libtest_mimic::Failed;

use super::person::Person;
use super::running_all;
use crate::support::TestCluster;
use crate::support::browser::Browser;
use crate::web::gateway::tab::Web;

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
