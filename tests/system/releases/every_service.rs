//! Users of every service of `all`, who remember what they have written.
//!
//! Each visit goes through the commands and the gateway of one program. It checks all that the
//! earlier visits have left, and continues it: it repeats their keys, renews their holds, closes
//! their polls, and numbers its events after theirs.

use std::fs;
use std::process::Stdio;

use libtest_mimic::Failed;
use serde_json::{Value, json};

use crate::api::http_client::{ApiGateway, Http};
use crate::support::released::command_on;
use crate::support::{Child, Run, TestCluster, until};
use crate::web::gateway::tab::Web;

/// A sender whose lines the checks ignore.
pub(super) const FILLER: &str = "filler";

pub(super) struct Users {
    /// The slot from which the visits need the history. A line and a kept event lie below it.
    pub(super) first_slot: u64,
    visits: Vec<Visit>,
    /// A client of the poll service, which stays connected over all visits.
    _voter: Child,
}

/// What the cluster has answered in one visit.
struct Visit {
    /// The slot of the line with a key.
    line: u64,
    /// The fencing token of the hold.
    token: u64,
    /// The slot of the event with a sequence number.
    event: Value,
}

impl Users {
    pub(super) async fn begin(cluster: &TestCluster, program: &str) -> Result<Users, Failed> {
        // Earlier versions of `all` keep no events.
        until("version 4 is active", async || {
            let status = command_on(program, cluster, "status").run_async().await?;
            Ok(status.out.contains("service version 4 is active"))
        })
        .await?;
        let gateway = ApiGateway::start_program(program, cluster, "", &[]).await?;
        gateway.http.key("kept").send("POST /v1/topics/config/events?keep=true", "7").await?.ok();
        let first_slot = gateway.http.key("cut").append("to be cut").await? + 1;

        let line = "poll client --name=eve --results=eve.results --answer=yes";
        let voter = command_on(program, cluster, line).stdout(Stdio::null()).start()?;
        until("the voter has joined", async || {
            Ok(command_on(program, cluster, "poll status").run_async().await?.out.contains("eve"))
        })
        .await?;
        Ok(Users { first_slot, visits: Vec::new(), _voter: voter })
    }

    /// Checks all earlier visits, and uses every service once more.
    pub(super) async fn visit(
        &mut self,
        cluster: &TestCluster,
        program: &str,
    ) -> Result<(), Failed> {
        let gateway = ApiGateway::start_program(program, cluster, "", &[]).await?;
        // A visit may follow a restart of the members, and every write has a key or an id.
        let (http, number) = (&gateway.http.retrying(), self.visits.len());
        self.check(cluster, http).await?;

        let mut chat = command_on(program, cluster, "chat --name=ann --wait=60s");
        chat.run_with(format!("terminal {number}\n"))?.success()?;
        let line = add_line(http, number).await?;

        let hold = format!("PUT /v1/locks/door-{number}/holds/1?ttl_ms=3600000");
        let token = http.call(&hold).await?.ok()["token"].as_u64().ok_or("no token")?;
        assert!(self.visits.iter().all(|earlier| earlier.token < token), "token {token}");
        command_on(program, cluster, "lock job")
            .args(["--", "true"])
            .run_async()
            .await?
            .success()?;

        use_polls(cluster, program, number + 1).await?;

        let event = add_event(http, number).await?;
        let key = |purpose| http.key(&format!("{purpose}-{number}"));
        key("draft").send("POST /v1/topics/draft/events", "0").await?.ok();
        assert_eq!(key("delete").call("DELETE /v1/topics/draft").await?.status, 204);

        use_room(&Web::start(cluster, &mut command_on(program, cluster, "web"))?, http, number)
            .await?;
        self.visits.push(Visit { line, token, event });
        Ok(())
    }

    /// Checks all visits, and that the history below [`Users::first_slot`] is cut.
    pub(super) async fn finish(self, cluster: &TestCluster, program: &str) -> Result<(), Failed> {
        let gateway = ApiGateway::start_program(program, cluster, "", &[]).await?;
        self.check(cluster, &gateway.http.retrying()).await?;
        let gone = gateway.http.call("GET /v1/lines?from=0").await?;
        gone.fails("410 gone");
        assert_eq!(gone.json()["first"], self.first_slot);
        Ok(())
    }

    async fn check(&self, cluster: &TestCluster, http: &Http) -> Result<(), Failed> {
        let (mut lines, mut results) = (Vec::new(), String::new());
        for (number, visit) in self.visits.iter().enumerate() {
            assert_eq!(add_line(http, number).await?, visit.line, "a retry finds its line");
            let renewed = http.call(&format!("POST /v1/locks/door-{number}/holds/1")).await?;
            assert_eq!(renewed.ok()["token"], visit.token);
            let rival = format!("PUT /v1/locks/door-{number}/holds/{}", fastrand::u64(2..));
            http.call(&rival).await?.fails("409 busy");
            let forged = format!("POST /v1/lines?name=kim-{number}");
            http.send(&forged, "forged").await?.fails("403 name_taken");
            let closed = http.call(&format!("POST /v1/polls/{}/close", number + 1)).await?;
            assert_eq!(closed.ok()["counts"], json!([0, 1]));
            lines.extend([
                json!(["ann", format!("terminal {number}")]),
                json!(["api", format!("call {number}")]),
                json!([format!("kim-{number}"), null]),
            ]);
            results += &format!("{} 1 0\n", number + 1);
        }
        let found = http.read_all("/v1/lines", Some(self.first_slot), 100).await?;
        let found = found.iter().filter(|it| it["sender"] != FILLER);
        assert_eq!(found.map(|it| json!([it["sender"], it["text"]])).collect::<Vec<_>>(), lines);
        let has_results = async || Ok(fs::read_to_string(cluster.path("eve.results"))? == results);
        until("the voter has each result once", has_results).await?;
        self.check_topics(http).await
    }

    async fn check_topics(&self, http: &Http) -> Result<(), Failed> {
        if let Some(last) = self.visits.last() {
            let repeated = add_event(http, self.visits.len() - 1).await?;
            assert_eq!(repeated, last.event, "a retry finds its event");
        }
        let events =
            http.read_all("/v1/topics/orders,draft/events", Some(self.first_slot), 100).await?;
        let found: Vec<_> = events.iter().map(|it| json!([it["slot"], it["data"]])).collect();
        let orders = self.visits.iter().enumerate().map(|(number, it)| json!([it.event, number]));
        assert_eq!(found, orders.collect::<Vec<_>>());
        assert_eq!(http.call("GET /v1/topics/config/last").await?.ok()["events"][0]["data"], 7);
        Ok(())
    }
}

async fn add_line(http: &Http, visit: usize) -> Result<u64, Failed> {
    http.key(&format!("line-{visit}")).append(&format!("call {visit}")).await
}

async fn add_event(http: &Http, visit: usize) -> Result<Value, Failed> {
    let request = format!("POST /v1/topics/orders/events?producer=shop&seq={}", visit + 1);
    Ok(http.send(&request, visit.to_string()).await?.ok()["slot"].take())
}

/// Opens a poll of the poll service. The pages of earlier visits are asked, too, and never answer.
async fn use_polls(cluster: &TestCluster, program: &str, id: usize) -> Result<(), Failed> {
    let run = async |line: &str| command_on(program, cluster, line).run_async().await;
    run("poll open Again?").await?.prints(0, &format!("poll {id}: "))?;
    until("the voter has answered", async || {
        let shown = run(&format!("poll show {id}")).await?.success()?;
        Ok(shown.contains(" 1 of ") || shown.contains("(1 yes"))
    })
    .await?;
    run(&format!("poll close {id}")).await?.prints(0, "(1 yes, 0 no").map(drop)
}

/// A page claims a name, hides a line of its own, and votes in a poll that stays open.
async fn use_room(web: &Web, http: &Http, visit: usize) -> Result<(), Failed> {
    let name = format!("kim-{visit}");
    let mut tab = web.tab(json!({ "secret": name })).await?;
    tab.next("you").await?;
    assert_eq!(tab.call(json!({ "name": name }), "you").await?["name"], name);
    let slot = tab.say(&name, "my password").await?;
    assert_eq!(tab.act(json!({ "hide": slot })).await?, Value::Null);
    let asker = http.key(&format!("poll-{visit}"));
    let poll = asker.send("POST /v1/polls", r#"{"question":"Go?"}"#).await?.ok();
    assert_eq!(tab.act(json!({ "vote": [poll["id"], 1] })).await?, Value::Null);
    Ok(())
}
