//! The room of a restored cluster, whose slots have up to 16 digits.

use indelible::cluster::Cluster;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;

use super::person::Person;
use super::{Gateway, running_all};
use crate::support::browser::Browser;
use crate::support::{Run, TestCluster, options};

/// The first slot that `restore` suggests in the year 2053.
const FIRST_SLOT: u64 = 9_000_000_000_000_001;

/// Fails if the gateway or the page rounds a slot, or if a link may have only 15 digits.
pub(super) async fn exact() -> Result<(), Failed> {
    let old = running_all(1).await?;
    old.send("before\n")?;
    old.command("backup --to=backup").run()?.success()?;
    let mut cluster = TestCluster::new(options(1), Cluster::with_all_services)?;
    cluster.wipe(NodeId(0))?;
    let restore = format!("restore --id=0 --ballast=0 --first-slot={FIRST_SLOT}");
    cluster.on_store(NodeId(0), &restore).arg(old.path("backup")).run()?.success()?;
    cluster.up().await?;

    let ports = Ports::reserve(1)?;
    let _gateway = Gateway::with_flags(&cluster, ports.port(0), "")?;
    let browser = Browser::start()?;
    Person::open(&browser, &format!("http://127.0.0.1:{}/", ports.port(0)))?;
    browser.join("kim")?;
    browser.slot_of("before")?;
    for text in ["first", "second"] {
        let slot = browser.say(text)?;
        let history = cluster.send("")?;
        assert!(
            slot >= FIRST_SLOT && history.contains(&format!("{slot} kim: {text}")),
            "{history}"
        );
    }
    let absent = FIRST_SLOT + 1_000_000;
    browser.run(&format!("location.hash = '#{absent}'"))?;
    browser.sees("body", &format!("Message {absent} was not found."))
}
