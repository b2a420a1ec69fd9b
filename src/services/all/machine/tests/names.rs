//! Names: folding, claims, and the right to hide a line.

use super::*;
use crate::services::all::fold::fold_name;
use crate::services::all::messages::{Holder, NAME_BYTES_MAX};
use crate::services::chat::Message;
use crate::wire::service_tag::{CHAT, tagged};

/// Fails if folding omits a step, or joins names that a reader can tell apart.
#[test]
fn names_that_look_the_same_are_the_same() {
    let padded = format!("{}Ann Lee", "\u{200b}".repeat(1000));
    let groups: [&[&str]; 8] = [
        &["annlee", " Ann\tLEE ", "ann\u{a0}lee", "\u{feff}ann\u{200d}lee\u{e0041}", &padded],
        &["ann", "\u{ff21}nn", "\u{1d400}NN", "a\u{ad}n\u{3164}n\u{2800}", "ann\u{200f}\u{fe0f}"],
        &["Zo\u{eb}", "ZOE\u{308}", "zoe\u{200b}\u{308}"],
        &["zoe"],
        &["Stra\u{df}e", "STRASSE", "STRA\u{1e9e}E"],
        &["\u{39f}\u{394}\u{39f}\u{3a3}", "\u{3bf}\u{3b4}\u{3bf}\u{3c2}"],
        &["q\u{323}\u{307}", "q\u{307}\u{34f}\u{323}"],
        &["", " \u{200b}\n"],
    ];
    let all = || (0..).zip(groups).flat_map(|(at, names)| names.iter().map(move |it| (at, it)));
    for ((group, one), (other_group, other)) in all().flat_map(|a| all().map(move |b| (a, b))) {
        let is_same = fold_name(one.as_bytes()) == fold_name(other.as_bytes());
        assert_eq!(is_same, group == other_group, "{one:?} and {other:?}");
    }
}

/// Fails if a wrong proof works, if writing claims a name, or if a login takes a token's name.
#[test]
fn a_name_needs_the_proof_of_its_owner() {
    use Refusal::{NameOfToken, NameTaken, NotClaimed};
    let login = |name: &str| Actor::new(name, Proof::Login);
    let writers = [guest("ANN"), browser("a nn", 1), browser("Ann", 2), login("ann"), token("ann")];
    let (ok, taken, of_token) = (None, Some(NameTaken), Some(NameOfToken));
    let cases = [
        (None, [ok, Some(NotClaimed), Some(NotClaimed), ok, ok]),
        (Some(browser("Ann", 1)), [taken, ok, taken, ok, taken]),
        (Some(login("Ann")), [taken, taken, taken, ok, taken]),
        (Some(token("Ann")), [of_token, of_token, of_token, of_token, ok]),
    ];
    for (owner, expected) in cases {
        let mut node = AllHarness::new();
        owner.iter().for_each(|owner| drop(node.claim(owner).expect("free")));
        node.restart();
        assert_eq!(writers.each_ref().map(|by| node.clone().say(by, "hi").err()), expected);
        let claimed = node.clone().claim(&browser("ann", 2)).err();
        assert_eq!(claimed, expected[2].filter(|_| owner.is_some()), "{owner:?}");
    }
    let mut node = AllHarness::new();
    node.say(&token("ci"), "the first use claims").expect("free");
    assert_eq!(node.claim(&browser("CI", 1)), Err(NameOfToken));
}

/// Fails if `admit` trusts the client's folded name, or if `apply` folds by itself: replicas with
/// other Unicode tables would diverge.
#[test]
fn the_admitting_node_folds_names() {
    let mut node = AllHarness::new();
    node.claim(&browser("ann", 1)).expect("free");
    let name = Name { folded: "bob".into(), ..Name::new("Ann") };
    let forged = say(&Actor { name, ..guest("") }, None, "hi");
    assert_eq!(node.send(&forged), Err(Refusal::NameTaken));
    assert_eq!(node.step(|all, context| all.apply(context, &forged.encode())), b"");

    let mut chat = |sender: &'static str| {
        let message = Message { sender: sender.into(), text: "two\nlines".into() };
        Refusal::of_reply(&node.apply(&tagged(CHAT, &message.encode())))
    };
    assert_eq!((chat(" aNN\n"), chat("b\nob")), (Some(Refusal::NameTaken), None));
    let (sender, text) = ("b ob".into(), Some("two\nlines".into()));
    let line = Line { time_ms: Some(1000), claim: None, sender, text };
    assert_eq!(node.last_event(), Some(Event::Line(line)));
}

/// Fails if an invisible or long name can be claimed, or if a long name matches its prefix.
#[test]
fn a_claimed_name_is_visible_and_short() {
    let mut node = AllHarness::new();
    let longest = "x".repeat(NAME_BYTES_MAX);
    assert_eq!(node.claim(&browser("\u{200b} ", 1)), Err(Refusal::EmptyName));
    assert_eq!(node.claim(&browser(&format!("{longest} "), 1)), Err(Refusal::LongName));
    assert_eq!(node.claim(&guest("ann")), Err(Refusal::NotClaimed));
    node.claim(&browser(&longest, 1)).expect("short enough");
    for name in [String::new(), format!("{longest}x"), format!("{longest}\u{e9}")] {
        node.say(&guest(&name), "as in the chat service").expect("another name");
    }
}

/// Fails if anybody can free or block, if a blocked name works, or if a reconnect reclaims a name.
#[test]
fn a_moderator_frees_and_blocks_names() {
    let (mut node, ann, bob) = (AllHarness::new(), browser("Ann", 1), browser("bob", 2));
    let claim = Some(node.claim(&ann).expect("free").claim);
    node.claim(&bob).expect("free");
    assert_eq!(node.free(&bob, "ann"), Err(Refusal::NotModerator));
    assert_eq!(node.block(&ann, "ann"), Err(Refusal::NotModerator));
    node.free(&moderator(), "ANN").expect("freed");
    let revoked = Event::Revoked { name: "Ann".into(), claim, is_blocked: false };
    assert_eq!(node.last_event(), Some(revoked));
    assert_eq!(node.send(&Command::Identify { by: ann.clone() }), Err(Refusal::NotClaimed));

    node.block(&moderator(), "ann").expect("blocked");
    for by in [&ann, &guest("ann"), &token("ann"), &Actor::new("ann", Proof::Login)] {
        assert_eq!(node.say(by, "hi"), Err(Refusal::NameBlocked));
        assert_eq!(node.claim(by), Err(Refusal::NameBlocked));
        assert_eq!(node.free(by, "ann"), Err(Refusal::NotModerator));
    }
    let names =
        |node: &AllHarness, after: &'static str| node.ask(&Query::Names { after: after.into() });
    let rows = [(Name::new("ann"), Holder::Blocked), (Name::new("bob"), Holder::Browser)];
    assert_eq!(names(&node, ""), Answer::Names(rows.to_vec()));
    assert_eq!(names(&node, "ann"), Answer::Names(rows[1..].to_vec()));
    node.free(&moderator(), "ann").expect("unblocked");
    node.free(&bob, "bob").expect("his own");
    assert_eq!(names(&node, ""), Answer::Names(Vec::new()));
}

/// Fails if authorship depends on the name and not on the claim.
#[test]
fn only_the_author_or_a_moderator_hides_a_line() {
    let (mut node, ann, namesake) = (AllHarness::new(), browser("ann", 1), browser("ann", 2));
    let unclaimed = node.say(&guest("ann"), "before the claim").expect("said");
    assert_eq!(node.hide(&guest("ann"), unclaimed), Err(Refusal::NotAuthor));
    node.claim(&ann).expect("free");
    let [first, second] = ["one", "two"].map(|text| node.say(&ann, text).expect("said"));
    assert_eq!(node.hide(&ann, unclaimed), Err(Refusal::NotAuthor));
    assert_eq!(node.hide(&namesake, first), Err(Refusal::NotAuthor));
    node.hide(&ann, first).expect("her own");
    assert_eq!(node.last_event(), Some(Event::Hidden { line: first, by_moderator: false }));
    node.hide(&ann, first).expect("again");
    assert_eq!(node.last_event(), None);

    node.free(&moderator(), "ann").expect("freed");
    node.claim(&namesake).expect("free");
    for by in [&ann, &namesake] {
        assert_eq!(node.hide(by, second), Err(Refusal::NotAuthor));
    }
    node.hide(&moderator(), second).expect("any line");
    assert_eq!(node.hide(&moderator(), node.next.next()), Err(Refusal::NoSuchLine));
    assert_eq!(node.ask(&Query::Hidden { from: Slot(0) }), Answer::Hidden(vec![first, second]));
}
