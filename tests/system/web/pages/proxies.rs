//! The room behind a real nginx, with the configuration that the manual prints.

use std::fs;

use indelible::cluster::Service;
use indelible::internals::tools::local::Ports;
use indelible::paxos::NodeId;
use libtest_mimic::Failed;
use serde_json::json;

use super::person::Person;
use super::{Gateway, kill_leader, log, running, running_all};
use crate::support::browser::Browser;
use crate::support::nginx::nginx;
use crate::support::{Run, history};

/// Returns a block of nginx configuration from the manual.
fn printed(index: usize) -> Result<&'static str, Failed> {
    let block = include_str!("../../../../docs/browser.md").split("```nginx\n").nth(index + 1);
    Ok(block.and_then(|it| it.split("```").next()).ok_or("the manual lacks this block")?)
}

/// Returns the manual's configuration with these ports, of the proxy and of its two gateways.
fn configuration([proxy, one, two]: [u16; 3]) -> Result<String, Failed> {
    let text = printed(0)?.replace("listen 8080;", &format!("listen 127.0.0.1:{proxy};"));
    Ok(text.replace(":7080 ", &format!(":{one} ")).replace(":7082 ", &format!(":{two} ")))
}

/// Two people join with a code under a sub-path, talk, vote and hide a line, while the leader and
/// their gateway are killed. Both see the same log, and `audit` proves it. Fails if the socket's
/// address ignores the path, if a page forgets the code or its secret at another gateway, or if it
/// keeps the text of a hidden line.
pub(super) async fn class() -> Result<(), Failed> {
    const PASSWORD: &str = "my password is tr0ub4dor";
    let mut cluster = running_all(3).await?;
    let ports = Ports::reserve(3)?;
    let [proxy, one, two] = [0, 1, 2].map(|at| ports.port(at));
    let flags = "--join-code=blue-heron --host=ann.example,bob.example --trusted-proxy=127.0.0.1";
    let first = Gateway::with_flags(&cluster, one, flags)?;
    let _nginx = nginx(cluster.folder(), &configuration([proxy, one, two])?, proxy).await?;
    cluster.command("chat --name=ines").run_with("good morning\n")?.success()?;
    let browser = Browser::start()?;

    let ann = Person::open(&browser, &format!("http://ann.example:{proxy}/chat"))?;
    browser.submit("#code", "grey heron")?;
    browser.sees("#code-error", "Incorrect join code")?;
    assert_eq!(browser.lines()?, json!([]));
    browser.submit("#code", "Blue-Heron")?;
    browser.join("ann")?;
    browser.say("hello")?;
    let bob = Person::open(&browser, &format!("http://bob.example:{proxy}/chat/#code=blue-heron"))?;
    browser.join("bob")?;
    assert_eq!(browser.run("return [location.hash, isSecureContext]")?, json!(["", false]));
    let secret = browser.say(PASSWORD)?;
    // Both tabs are at the first gateway.
    let _second = Gateway::with_flags(&cluster, two, flags)?;
    ann.front()?.slot_of(PASSWORD)?;
    browser.sees_no(&format!("[id='{secret}'] .hide"))?;
    browser.ask("How many of five nodes may fail?", "One\nTwo\nThree")?;
    browser.sees(".poll.open", "How many")?;

    let dead = kill_leader(&mut cluster).await?;
    browser.click(".vote :nth-child(2)")?;
    browser.submit("#text", "the leader is gone")?;
    drop(first);
    bob.front()?.hide(secret)?;
    browser.click(".vote :nth-child(3)")?;
    browser.say("and so is our gateway")?;
    browser.sees(".poll", "2 votes")?;
    browser.sees_no(".poll .close")?;
    ann.front()?.close_poll()?;

    let mut shown = Vec::new();
    for person in [&ann, &bob] {
        person.front()?.sees("#past", "One 0Two 1Three 1")?;
        browser.slot_of("the leader is gone")?;
        browser.slot_of("and so is our gateway")?;
        browser.forgets(PASSWORD)?;
        shown.push(browser.lines()?);
    }
    let log = log(&cluster)?;
    assert_eq!((log.len(), &shown), (4, &vec![json!(log); 2]));

    cluster.restart(&[dead]).await?;
    let end = history::end(&mut cluster).await;
    history::all_show(&mut cluster, 3, |status| status.applied >= end).await?;
    cluster.kill_all(&[0, 1, 2].map(NodeId));
    let list: Vec<_> =
        log.iter().map(|(slot, name, text)| format!("{slot} {name}: {text}")).collect();
    fs::write(cluster.path("shown.log"), list.join("\n") + "\n")?;
    let audit = cluster.offline("audit --json --acks shown.log node-0 node-1 node-2").run()?;
    assert_eq!(audit.fails(0, "")?.json()["acknowledged"], 4);
    Ok(())
}

/// Each usual mistake in a proxy's configuration works, or the page names its cause and a remedy;
/// and the manual's login gives the name. Fails if the page only says "No connection".
pub(super) async fn mistakes() -> Result<(), Failed> {
    let cluster = running(Service::Chat, 1).await?;
    cluster.expect_warnings(&["rejected a web request"]);
    let ports = Ports::reserve(3)?;
    let [proxy, plain, login] = [0, 1, 2].map(|at| ports.port(at));
    let _plain = Gateway::with_flags(&cluster, plain, "--host=room.example")?;
    let flags = "--host=room.example --trusted-proxy=127.0.0.1 --user-header=X-Remote-User";
    let _login = Gateway::with_flags(&cluster, login, flags)?;
    fs::write(cluster.path("room.users"), "kim:{PLAIN}open\n")?;
    let pass = format!("proxy_pass http://127.0.0.1:{plain}/;");
    let upgrade = "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; \
                   proxy_set_header Connection upgrade;";
    let locations = format!(
        "location /default-host/ {{ {pass} {upgrade} }}
         location /no-port/ {{ {pass} {upgrade} proxy_set_header Host $host; }}
         location /no-upgrade/ {{ {pass} }}
         location = /no-slash {{ {pass} }}
         location /chat/ {{ {}",
        printed(1)?
    );
    let servers = configuration([proxy, login, login])?.replace("location /chat/ {", &locations);
    let _nginx = nginx(cluster.folder(), &servers, proxy).await?;
    let browser = Browser::start()?;

    for path in ["default-host", "no-port"] {
        browser.go(&format!("http://room.example:{proxy}/{path}/"))?;
        // The page asks again, since each path is a room of its own.
        browser.join("ann")?;
        browser.say(path)?;
    }
    for (address, selector, expected) in [
        ("other.example:PORT/default-host/", "#cause", "--host other.example"),
        ("room.example:PORT/no-upgrade/", "#cause", "forward the Upgrade and Connection headers"),
        ("room.example:PORT/no-slash", "#unloaded", "must end with a slash"),
        ("kim:open@room.example:PORT/chat/", "#me", "You are kim"),
    ] {
        browser.go(&format!("http://{}", address.replace("PORT", &proxy.to_string())))?;
        browser.sees(selector, expected)?;
    }
    let slot = browser.say("through the login")?;
    assert_eq!(log(&cluster)?.pop(), Some((slot, "kim".into(), "through the login".into())));
    browser.click("#me")?;
    browser.sees("#name-rule", "comes from your login")?;
    browser.sees_no("#name-submit")
}
