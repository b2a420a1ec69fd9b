//! From version 2 on: look-alike names, the limits of a browser, and the measures of moderators.

use super::super::version::Version;
use super::history::forwards;
use super::*;
use crate::services::all::messages::{HIDDEN_MAX, NAMES_MAX};
use crate::services::all::moderation::{
    Activity, Author, HIDDEN_AUTHORS_MAX, Measure, NAMES_PER_BROWSER_MAX, NOTICE_BYTES_MAX,
    NameChange, Settings, Who, is_printed_form,
};
use crate::services::chat::{HistoryAsk, Message};
use crate::wire::codec;
use crate::wire::service_tag::{CHAT, tagged};

impl AllHarness {
    fn moderate(&mut self, measure: Measure) -> Result<(), Refusal> {
        self.send(&Command::Moderate { by: moderator(), measure }).map(drop)
    }

    fn act_on(&mut self, names: &[&str], hides: bool, change: NameChange) -> Result<(), Refusal> {
        let who = Who::Names(names.iter().map(Name::new).collect());
        self.moderate(Measure::People { who, hides, change: Some(change) })
    }

    fn act_on_author(&mut self, line: Slot, change: Option<NameChange>) -> Result<(), Refusal> {
        let Line { sender, claim, .. } = self.line(line).expect("a line");
        let who = Who::Author { name: Name::new(sender), claim };
        self.moderate(Measure::People { who, hides: true, change })
    }

    fn member(&mut self, name: &str, secret: u8) -> Actor {
        self.claim(&browser(name, secret)).expect("free");
        browser(name, secret)
    }

    /// Whether a text is in the state, in an entry as subscribers get it, or in an answer.
    fn reveals(&self, text: &str) -> bool {
        let entries = self.archive.page(Slot(0), usize::MAX).into_iter();
        let mut all: Vec<_> = entries.map(|(at, it)| self.all.shown(at, it).to_vec()).collect();
        let queries = [
            Query::Before { before: None, limit: 1000 },
            Query::Search { term: text.to_owned(), before: None, limit: 1000 },
            Query::OpenPolls,
            Query::Polls { before: None },
        ];
        let queries = queries.into_iter().chain((1..9).map(|id| Query::Poll(PollId(id))));
        let chat = tagged(CHAT, &codec::encode(&HistoryAsk { from: Slot(0) }));
        let queries = queries.map(|query| query.encode()).chain([chat]);
        all.extend(queries.map(|query| self.all.query(&query, &self.archive)));
        all.push(self.all.snapshot());
        all.iter().any(|bytes| bytes.windows(text.len()).any(|it| it == text.as_bytes()))
    }
}

fn question(text: &str) -> NewPoll {
    NewPoll { question: text.to_owned(), ..new_poll(&[text, "no"], None) }
}

/// Fails if a skeleton is left out, if a claim of version 1 is unprotected or lost, or if the
/// index misses a claim that another node has admitted.
#[test]
fn names_that_look_alike_are_one_name() {
    let pairs = [
        ("Ms Rivera", "Ms Riv\u{435}ra"),
        ("Ms Rivera", "\u{41c}S RIVERA"),
        ("Ms Rivera", "rns rivera"),
        ("Alice", "AIice"),
        ("ALICE", "A1ice"),
        ("Bob", "\u{412}0b"),
        ("Carl", "\u{3f9}arl"),
        ("\u{412}\u{435}\u{440}\u{430}", "Bepa"),
    ];
    for (real, copy) in pairs {
        for is_released in [false, true] {
            let mut node = AllHarness::of_first_version();
            if is_released {
                node.member(real, 1);
            }
            node.all.activate(2);
            node.member("somebody", 3);
            let claim = Command::Claim { by: browser(real, 1) }.encode();
            node.step(|all, context| all.apply(context, &claim));
            for _ in 0..2 {
                assert_eq!(node.claim(&browser(copy, 2)), Err(Refusal::NameTaken), "{copy}");
                assert_eq!(node.say(&guest(copy), "hi"), Err(Refusal::NameTaken), "{copy}");
                node.say(&browser(real, 1), "hi").expect("the owner");
                node.restart();
            }
        }
    }
    let mut node = AllHarness::new();
    for (secret, name) in (0..).zip(["Ali", "All", "Nina", "Vina", "Zoe", "Zo\u{eb}", "Alice"]) {
        node.member(name, secret);
    }
    node.member("Aiice", 9);
    assert_eq!(node.say(&browser("AIice", 9), "hi"), Err(Refusal::NameTaken));
}

/// Fails if admission merges two released claims or two logins, or if two racing claims both win.
#[test]
fn look_alikes_keep_their_owners_and_cannot_race() {
    let mut node = AllHarness::of_first_version();
    let released = [node.member("Bob", 1), node.member("B0b", 2)];
    node.all.activate(2);
    let logins = ["ann1", "annl"].map(|name| Actor::new(name, Proof::Login));
    for [one, other] in [released, logins] {
        assert_ne!(node.claim(&one).expect("own").claim, node.claim(&other).expect("own").claim);
    }
    let claims = [browser("Eve", 3), browser("\u{415}ve", 4)];
    let admitted = claims.clone().map(|by| node.all.admit(&Command::Claim { by }.encode()));
    let replies = admitted.map(|it| node.step(|all, context| all.apply(context, &it)));
    assert_eq!(replies.map(|it| Refusal::of_reply(&it)), [None, Some(Refusal::NameTaken)]);
    node.free(&moderator(), "eve").expect("freed");
    node.claim(&claims[1]).expect("free");
    node.restart();
    node.say(&claims[1], "hi").expect("the owner");
    assert_eq!(node.claim(&claims[0]), Err(Refusal::NameTaken));
}

/// Fails if a vote or a block follows the name only, also for a vote of version 1, or if a browser
/// has any number of names.
#[test]
fn a_browser_has_few_names_one_vote_and_one_block() {
    let mut node = AllHarness::of_first_version();
    let sam = node.member("sam", 1);
    let polls = [(); 2].map(|()| node.open(&sam, new_poll(&[], None)).expect("opened"));
    node.vote(&sam, polls[0], 1).expect("voted");
    node.all.activate(2);
    node.vote(&sam, polls[1], 1).expect("voted");
    node.act_on(&["sam"], false, NameChange::Free).expect("freed");
    node.restart();
    for at in 0..NAMES_PER_BROWSER_MAX {
        let by = browser(&format!("sam {at}"), 1);
        assert_eq!(node.claim(&by).expect("free").votes, polls.map(|poll| (poll, 1)));
        assert_eq!(polls.map(|poll| node.vote(&by, poll, 0)), [Ok(1), Ok(1)]);
    }
    assert!(node.polls(&Query::OpenPolls).iter().all(|poll| poll.voted == 1));
    assert_eq!(node.claim(&sam), Err(Refusal::BrowserQuota));

    assert_eq!(node.act_on(&["sam 0", "sum"], false, NameChange::Block), Err(Refusal::NoSuchName));
    node.say(&browser("sam 0", 1), "hi").expect("not blocked yet");
    node.act_on(&["sam 0"], false, NameChange::Block).expect("blocked");
    node.restart();
    assert_eq!(node.say(&browser("sam 1", 1), "hi"), Err(Refusal::NameBlocked));
    assert_eq!(node.claim(&sam), Err(Refusal::NameBlocked));
    node.act_on(&["sam 0"], false, NameChange::Free).expect("lifted");
    node.say(&browser("sam 1", 1), "sorry").expect("not blocked");
}

/// Fails if a line, a poll or a vote of a removed author survives, or if those of others do not.
#[test]
fn hiding_an_author_removes_their_messages_polls_and_votes() {
    let mut node = AllHarness::of_first_version();
    let (ann, old) = (node.member("ann", 1), node.member("old", 2));
    let lunch = node.open(&ann, question("lunch")).expect("opened");
    let misbehave = |node: &mut AllHarness, by: &Actor| {
        let closed = node.open(by, question("rude")).expect("opened");
        node.close(by, closed).expect("closed");
        node.open(by, question("rude")).expect("opened");
        node.vote(by, lunch, 1).expect("voted");
        node.say(by, "rude").expect("said")
    };
    misbehave(&mut node, &old);
    node.all.activate(2);
    let new = node.member("new", 3);
    let line = misbehave(&mut node, &new);
    let of_guest = misbehave(&mut node, &guest("gus"));
    node.hide(&new, line).expect("his own");
    node.vote(&ann, lunch, 0).expect("voted");
    node.say(&ann, "polite").expect("said");

    let measure = Measure::HidePoll(lunch);
    assert_eq!(node.send(&Command::Moderate { by: new, measure }), Err(Refusal::NotModerator));
    node.act_on(&["OLD", "new"], true, NameChange::Free).expect("removed");
    assert!(node.reveals("rude"));
    node.act_on_author(of_guest, Some(NameChange::Block)).expect("removed");
    assert_eq!(node.act_on_author(line, Some(NameChange::Block)), Err(Refusal::AuthorLeft));
    node.restart();
    assert!(!node.reveals("rude") && node.reveals("polite") && node.reveals("lunch"));
    assert!(node.all.room.history.hidden.is_empty(), "the row of the author covers the line");
    assert_eq!(node.say(&guest("gus"), "hi"), Err(Refusal::NameBlocked));
    node.close(&ann, lunch).expect("closed");
    let [poll] = &node.polls(&Query::Polls { before: None })[..] else { panic!("not one poll") };
    assert_eq!((poll.voted, &poll.outcome.as_ref().expect("closed").counts[..]), (1, &[1, 0][..]));

    node.moderate(Measure::HidePoll(lunch)).expect("hidden");
    assert_eq!(node.moderate(Measure::HidePoll(PollId(99))), Err(Refusal::NoSuchPoll));
    let first = node.say(&ann, "hasty").expect("said");
    node.act_on_author(first, None).expect("hidden");
    node.say(&ann, "later").expect("said");
    assert!(!node.reveals("lunch") && !node.reveals("hasty") && node.reveals("later"));
}

/// Fails if a line, a poll or a vote under another name of the browser survives, also under a freed
/// or blocked one, or if version 2 reaches them: a member of release 0.4.0 would diverge.
#[test]
fn hiding_reaches_all_names_of_a_browser() {
    for mut node in [AllHarness::of_second_version(), AllHarness::new()] {
        let ann = node.member("ann", 1);
        let polls = [(); 2].map(|()| node.open(&ann, question("lunch")).expect("opened"));
        let [sam, tom, bob] = ["sam", "tom", "bob"].map(|name| node.member(name, 2));
        let sam_claim = node.claim(&sam).expect("his own").claim;
        for (by, poll) in [(&sam, polls[0]), (&tom, polls[1]), (&ann, polls[0])] {
            node.vote(by, poll, 0).expect("voted");
        }
        node.say(&ann, "polite").expect("said");
        node.say(&sam, "rude line").expect("said");
        node.open(&sam, question("rude poll")).expect("opened");
        let line = node.say(&bob, "rude again").expect("said");
        node.act_on(&["tom"], false, NameChange::Free).expect("freed");
        node.act_on(&["sam"], false, NameChange::Block).expect("blocked");

        node.act_on_author(line, None).expect("hidden");
        node.restart();
        let Some(Event::Removed(removal)) = node.last_event() else { panic!("no removal") };
        let is_v3 = node.all.version >= Version::V3;
        assert_eq!(removal.claims.contains(&sam_claim), is_v3);
        assert_eq!([node.reveals("rude line"), node.reveals("rude poll")], [!is_v3; 2]);
        assert!(node.reveals("polite") && !node.reveals("rude again"));
        let votes = polls.map(|poll| node.polls(&Query::Poll(poll))[0].voted);
        assert_eq!(votes, if is_v3 { [1, 0] } else { [2, 1] });
    }
}

/// Fails if a moderator's poll lacks the mark or has it under version 2, or if the mark keeps the
/// asker from closing the poll, or a moderator from hiding it with its author.
#[test]
fn polls_have_the_moderator_mark_from_version_3() {
    for mut node in [AllHarness::of_second_version(), AllHarness::new()] {
        let ann = node.member("ann", 1);
        let teacher = Actor { is_moderator: true, ..ann.clone() };
        let ids =
            [&teacher, &teacher, &ann].map(|by| node.open(by, question("quiz")).expect("opened"));
        node.close(&ann, ids[0]).expect("her own");
        node.restart();
        let is_v3 = node.all.version >= Version::V3;
        let marks = ids.map(|id| node.polls(&Query::Poll(id))[0].is_by_moderator());
        assert_eq!(marks, [is_v3, is_v3, false]);
        node.act_on(&["ann"], true, NameChange::Free).expect("removed");
        assert!(!node.reveals("quiz"));
    }
}

/// Fails if `chat` omits the mark, if a name can forge it, or if `audit` refuses a marked line.
#[test]
fn only_a_moderator_is_printed_with_the_mark() {
    let mut node = AllHarness::new();
    let teacher = Actor { is_moderator: true, ..node.member("Ms Lee", 1) };
    for (by, printed) in [
        (teacher, "[moderator] Ms Lee"),
        (guest("[moderator] Ms Lee"), "\\[moderator] Ms Lee"),
        (guest("\u{ff3b}M\u{43e}derator]x"), "\\\u{ff3b}M\u{43e}derator]x"),
        (guest("[bot] ci"), "[bot] ci"),
    ] {
        let slot = node.say(&by, "hi").expect("said");
        let line = node.line(slot).expect("a line");
        let stored = line.message().expect("visible");
        let message = line.into_printed().expect("visible");
        assert_eq!(message.printed(slot), format!("{slot} {printed}: hi"));
        assert!(is_printed_form(&message, &stored));
        assert!(!is_printed_form(&message, &Message { sender: "Lee".into(), ..stored }));
    }
}

/// Fails if full tables stay full, or if hiding an author needs room for each line.
#[test]
fn a_moderator_empties_full_tables() {
    let mut node = AllHarness::of_first_version();
    let names: Vec<String> = (0..NAMES_MAX).map(|at| at.to_string()).collect();
    names.iter().for_each(|name| drop(node.member(name, 1)));
    node.all.activate(2);
    let line = node.say(&browser("7", 1), "rude").expect("a released claim stays valid");
    let history = &mut node.all.room.history;
    (0..2 * HIDDEN_MAX as u64).for_each(|at| history.hidden.insert(Slot(u64::MAX - at), ()));
    assert_eq!(node.claim(&browser("new", 2)), Err(Refusal::TooManyNames));
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    node.act_on(&names, true, NameChange::Free).expect("removed");
    assert!(!node.reveals("rude"));
    let new = node.member("new", 2);

    let hidden = &mut node.all.room.history.hidden_authors;
    for at in hidden.len()..HIDDEN_AUTHORS_MAX {
        hidden.insert(Author::Guest(at.to_string().into()), line);
    }
    let line = node.say(&new, "hi").expect("said");
    assert_eq!(node.act_on_author(line, None), Err(Refusal::TooManyHiddenAuthors));
}

/// Fails if a cut leaves rows about the history that is gone, or uncovers what is hidden.
#[test]
fn tables_shrink_with_the_history() {
    let mut node = AllHarness::new();
    let (sam, tom) = (node.member("sam", 1), node.member("tom", 2));
    let mut firsts = Vec::new();
    for by in [&sam, &tom] {
        firsts.push(node.next);
        node.open(by, question("rude")).expect("opened");
        let line = node.say(by, "rude").expect("said");
        node.act_on_author(line, None).expect("hidden");
    }
    let room = &mut node.all.room;
    room.cut(firsts[1]);
    assert_eq!(room.history.hidden_authors.len(), 1);
    assert_eq!([1, 2].map(|id| room.polls.is_hidden(PollId(id))), [false, true]);
}

/// Fails if a switch has no effect or locks the class out, or if a snapshot loses it.
#[test]
fn room_settings_and_notice_take_effect_and_survive_a_snapshot() {
    let mut node = AllHarness::new();
    let ann = node.member("ann", 1);
    let notice = "Room 12".to_owned();
    for measure in
        [Measure::Close(true), Measure::RestrictPolls(true), Measure::Pin(notice.clone())]
    {
        let hash = node.all.state_hash();
        node.moderate(measure).expect("set");
        assert_ne!(node.all.state_hash(), hash);
    }
    let long = Measure::Pin("x".repeat(NOTICE_BYTES_MAX + 1));
    assert_eq!(node.moderate(long), Err(Refusal::LongNotice));
    node.restart();
    let settings = Settings { is_closed: true, restricts_polls: true, notice };
    assert_eq!(node.ask(&Query::Settings), Answer::Settings(settings));
    assert_eq!(node.claim(&browser("bob", 2)), Err(Refusal::ClosedToNewNames));
    for by in [guest("bob"), Actor::new("bob", Proof::Login)] {
        assert_eq!(node.say(&by, "hi"), Err(Refusal::NotClaimed));
    }
    assert_eq!(node.open(&ann, new_poll(&[], None)), Err(Refusal::NotModerator));
    let teacher = Actor { is_moderator: true, ..browser("teacher", 3) };
    node.claim(&teacher).expect("a moderator");
    node.open(&teacher, new_poll(&[], None)).expect("a moderator");
    node.claim(&ann).and_then(|_| node.say(&token("ci"), "built")).expect("no new person");
    node.moderate(Measure::Close(false)).expect("set");
    node.member("bob", 2);
}

/// Fails if the mark is missing or changes the author, or if the list lacks the use of a name.
#[test]
fn moderator_messages_are_marked_and_name_usage_is_listed() {
    let mut node = AllHarness::new();
    let ann = node.member("ann", 1);
    node.time_ms = 5000;
    let marked = node.say(&Actor { is_moderator: true, ..ann.clone() }, "one").expect("said");
    node.say(&ann, "two").expect("said");
    let lines = forwards(&node, 9);
    let [one, two] = [0, 1].map(|at| &lines[at].1);
    assert!(one.is_by_moderator() && !two.is_by_moderator() && one.author() == two.author());
    node.hide(&ann, marked).expect("her own");
    let Answer::NameRows(rows) = node.ask(&Query::NameRows { after: Bytes::new() }) else {
        panic!("no rows")
    };
    assert_eq!(
        rows[0].activity,
        Activity { since_ms: Some(1000), used_ms: Some(5000), lines: Some(2) }
    );
}

/// Fails if a blocked name or a later page loses its browser, if two browsers or two tokens seem to
/// be one, or if the answer contains the hash of a secret.
#[test]
fn names_are_listed_by_browser_without_its_hash() {
    let mut node = AllHarness::new();
    for (name, secret) in [("zoe", 0xaa), ("bob", 0xbb), ("ann", 0xaa), ("rude", 0xbb)] {
        node.member(name, secret);
    }
    node.say(&token("ci"), "hi").expect("said");
    node.act_on(&["bob"], false, NameChange::Block).expect("blocked");
    let browsers_after = |after: &'static str| {
        let query = Query::BrowserRows { after: after.into() };
        let bytes = node.all.query(&query.encode(), &node.archive);
        assert!(!bytes.windows(4).any(|it| it == [0xaa; 4] || it == [0xbb; 4]));
        let Answer::BrowserRows(rows) = node.ask(&query) else { panic!("no rows") };
        Vec::from_iter(rows.iter().map(|row| row.browser.map(|claim| claim.0.0)))
    };
    assert_eq!(browsers_after(""), [Some(0), Some(1), None, Some(1), Some(0)]);
    assert_eq!(browsers_after("ci"), [Some(1), Some(0)]);
}

/// Fails if a token cannot close a poll that a guest has opened under its name.
#[test]
fn a_token_closes_the_polls_of_its_name() {
    let mut node = AllHarness::new();
    let polls = ["ci", "ann"].map(|name| node.open(&guest(name), new_poll(&[], None)));
    let closed = polls.map(|poll| node.close(&token("ci"), poll.expect("opened")));
    assert_eq!(closed, [Ok(()), Err(Refusal::NotAsker)]);
}
