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

/// Fails if a proof passes for another, if a secret claims a name by writing, or if a login takes
/// the name of a token.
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
        let mut rig = Rig::new();
        owner.iter().for_each(|owner| drop(rig.claim(owner).expect("free")));
        rig.restart();
        assert_eq!(writers.each_ref().map(|by| rig.clone().say(by, "hi").err()), expected);
        let claimed = rig.clone().claim(&browser("ann", 2)).err();
        assert_eq!(claimed, expected[2].filter(|_| owner.is_some()), "{owner:?}");
    }
    let mut rig = Rig::new();
    rig.say(&token("ci"), "the first use claims").expect("free");
    assert_eq!(rig.claim(&browser("CI", 1)), Err(NameOfToken));
}

/// Fails if `admit` trusts the client's folded name, or if `apply` folds by itself: replicas with
/// other Unicode tables would diverge.
#[test]
fn the_admitting_node_folds_names() {
    let mut rig = Rig::new();
    rig.claim(&browser("ann", 1)).expect("free");
    let name = Name { folded: "bob".into(), ..Name::new("Ann") };
    let forged = say(&Actor { name, ..guest("") }, None, "hi");
    assert_eq!(rig.send(&forged), Err(Refusal::NameTaken));
    assert_eq!(rig.step(|all, context| all.apply(context, &forged.encode())), b"");

    let mut chat = |sender: &'static str| {
        let message = Message { sender: sender.into(), text: "two\nlines".into() };
        Refusal::of_reply(&rig.apply(&tagged(CHAT, &message.encode())))
    };
    assert_eq!((chat(" aNN\n"), chat("b\nob")), (Some(Refusal::NameTaken), None));
    let (sender, text) = ("b ob".into(), Some("two\nlines".into()));
    let line = Line { time_ms: Some(1000), claim: None, sender, text };
    assert_eq!(rig.last_event(), Some(Event::Line(line)));
}

/// Fails if an invisible or long name can be claimed, or if a long name counts as its beginning.
#[test]
fn a_claimed_name_is_visible_and_short() {
    let mut rig = Rig::new();
    let longest = "x".repeat(NAME_BYTES_MAX);
    assert_eq!(rig.claim(&browser("\u{200b} ", 1)), Err(Refusal::EmptyName));
    assert_eq!(rig.claim(&browser(&format!("{longest} "), 1)), Err(Refusal::LongName));
    assert_eq!(rig.claim(&guest("ann")), Err(Refusal::NotClaimed));
    rig.claim(&browser(&longest, 1)).expect("short enough");
    for name in [String::new(), format!("{longest}x"), format!("{longest}\u{e9}")] {
        rig.say(&guest(&name), "as in the chat service").expect("another name");
    }
}

/// Fails if anybody may free or block, if a blocked name can be used, or if a page that reconnects
/// takes a freed name back.
#[test]
fn a_moderator_frees_and_blocks_names() {
    let (mut rig, ann, bob) = (Rig::new(), browser("Ann", 1), browser("bob", 2));
    let claim = Some(rig.claim(&ann).expect("free").claim);
    rig.claim(&bob).expect("free");
    assert_eq!(rig.free(&bob, "ann"), Err(Refusal::NotModerator));
    assert_eq!(rig.block(&ann, "ann"), Err(Refusal::NotModerator));
    rig.free(&moderator(), "ANN").expect("freed");
    let revoked = Event::Revoked { name: "Ann".into(), claim, is_blocked: false };
    assert_eq!(rig.last_event(), Some(revoked));
    assert_eq!(rig.send(&Command::Identify { by: ann.clone() }), Err(Refusal::NotClaimed));

    rig.block(&moderator(), "ann").expect("blocked");
    for by in [&ann, &guest("ann"), &token("ann"), &Actor::new("ann", Proof::Login)] {
        assert_eq!(rig.say(by, "hi"), Err(Refusal::NameBlocked));
        assert_eq!(rig.claim(by), Err(Refusal::NameBlocked));
        assert_eq!(rig.free(by, "ann"), Err(Refusal::NotModerator));
    }
    let names = |rig: &Rig, after: &'static str| rig.ask(&Query::Names { after: after.into() });
    let rows = [(Name::new("ann"), Holder::Blocked), (Name::new("bob"), Holder::Browser)];
    assert_eq!(names(&rig, ""), Answer::Names(rows.to_vec()));
    assert_eq!(names(&rig, "ann"), Answer::Names(rows[1..].to_vec()));
    rig.free(&moderator(), "ann").expect("unblocked");
    rig.free(&bob, "bob").expect("his own");
    assert_eq!(names(&rig, ""), Answer::Names(Vec::new()));
}

/// Fails if authorship depends on the name and not on the claim.
#[test]
fn only_the_author_or_a_moderator_hides_a_line() {
    let (mut rig, ann, heir) = (Rig::new(), browser("ann", 1), browser("ann", 2));
    let unclaimed = rig.say(&guest("ann"), "before the claim").expect("said");
    assert_eq!(rig.hide(&guest("ann"), unclaimed), Err(Refusal::NotAuthor));
    rig.claim(&ann).expect("free");
    let [first, second] = ["one", "two"].map(|text| rig.say(&ann, text).expect("said"));
    assert_eq!(rig.hide(&ann, unclaimed), Err(Refusal::NotAuthor));
    assert_eq!(rig.hide(&heir, first), Err(Refusal::NotAuthor));
    rig.hide(&ann, first).expect("her own");
    assert_eq!(rig.last_event(), Some(Event::Hidden { line: first, by_moderator: false }));
    rig.hide(&ann, first).expect("again");
    assert_eq!(rig.last_event(), None);

    rig.free(&moderator(), "ann").expect("freed");
    rig.claim(&heir).expect("free");
    for by in [&ann, &heir] {
        assert_eq!(rig.hide(by, second), Err(Refusal::NotAuthor));
    }
    rig.hide(&moderator(), second).expect("any line");
    assert_eq!(rig.hide(&moderator(), rig.next.next()), Err(Refusal::NoSuchLine));
    assert_eq!(rig.ask(&Query::Hidden { from: Slot(0) }), Answer::Hidden(vec![first, second]));
}
