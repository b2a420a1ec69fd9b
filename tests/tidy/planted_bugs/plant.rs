//! Writes all bugs into the sources at once, each behind a run-time switch, so that one build
//! serves them all. The body of each affected function becomes
//!
//! ```text
//! { match crate::sabotage::bug() { 7 => { the body with bug 7 } _ => { the body } } }
//! ```
//!
//! The text to find is compared token by token. White space, comments, trailing commas and string
//! literals are ignored, and so are inline modules, which hold tests.

use std::collections::BTreeMap;
use std::ops::Range;

use super::{Append, Bug, Edit};
use crate::lexer::{Token, blank, closing, tokens};

/// A range of bytes, and the text that replaces it.
type Replacement = (Range<usize>, String);

/// A source file with the edits that were located in it.
struct Source {
    text: String,
    code: Vec<Token>,
    /// The bytes of each token in `code`.
    spans: Vec<Range<usize>>,
    /// The edits by the first and last token of their function's body, and by the bug's number.
    edits: BTreeMap<(usize, usize), BTreeMap<usize, Vec<Replacement>>>,
    appended: String,
}

/// Returns the new text of each file that has a bug, or all reasons why bugs do not apply.
pub(super) fn plant(
    bugs: &[Bug],
    read: impl Fn(&str) -> Option<String>,
) -> Result<BTreeMap<String, String>, Vec<String>> {
    let mut sources = BTreeMap::new();
    let mut errors = Vec::new();
    for bug in bugs {
        let mut change = |file: &str, how: &dyn Fn(&mut Source) -> Result<(), String>| {
            let is_product = file.starts_with("src/") && !file.starts_with("src/sim/");
            let source =
                sources.entry(file.to_owned()).or_insert_with(|| read(file).map(Source::new));
            let result = match source {
                Some(source) if is_product => how(source),
                Some(_) => Err("a bug belongs in the code that the simulator runs".to_owned()),
                None => Err("there is no such file".to_owned()),
            };
            errors.extend(result.err().map(|why| format!("{}: {file}: {why}", bug.name)));
        };
        for edit in &bug.edit {
            change(&edit.file, &|source| source.add(bug.number(), edit));
        }
        if let Some(Append { file, items }) = &bug.append {
            change(file, &|source| {
                source.appended += items;
                Ok(())
            });
        }
    }
    let planted = |(file, source): (String, Option<Source>)| Some((file, source?.planted()));
    if errors.is_empty() {
        Ok(sources.into_iter().filter_map(planted).collect())
    } else {
        Err(errors)
    }
}

impl Source {
    fn new(text: String) -> Source {
        // Blanking keeps the number of characters, but not that of bytes.
        let mut blanked = String::new();
        for (original, kept) in text.chars().zip(blank(&text).chars()) {
            blanked.push(kept);
            blanked.extend((kept.len_utf8()..original.len_utf8()).map(|_| ' '));
        }
        let all = tokens(&text);
        let (mut code, mut spans, mut end) = (Vec::new(), Vec::new(), 0);
        for (at, token) in all.iter().enumerate() {
            let start = end + blanked[end..].find(&token.text).expect("a token of this text");
            end = start + token.text.len();
            let closes = |next: &Token| matches!(next.text.as_str(), ")" | "]" | "}");
            let is_trailing_comma = token.text == "," && all.get(at + 1).is_some_and(closes);
            if token.depth == 0 && !is_trailing_comma {
                code.push(token.clone());
                spans.push(start..end);
            }
        }
        Source { text, code, spans, edits: BTreeMap::new(), appended: String::new() }
    }

    fn words(&self) -> Vec<&str> {
        self.code.iter().map(|token| token.text.as_str()).collect()
    }

    /// Locates an edit of the bug with this number.
    fn add(&mut self, number: usize, Edit { find, replace, .. }: &Edit) -> Result<(), String> {
        let (old, new) = (Source::new(find.clone()), Source::new(replace.clone()));
        let (words, wanted) = (self.words(), old.words());
        if wanted.is_empty() || wanted == new.words() {
            return Err("the edit changes no code".to_owned());
        }
        let places: Vec<usize> =
            (0..words.len()).filter(|&at| words[at..].starts_with(&wanted)).collect();
        let [first] = places[..] else {
            let lines: Vec<usize> = places.iter().map(|&at| self.code[at].line).collect();
            return Err(format!("`{find}` occurs {} times, in lines {lines:?}", lines.len()));
        };
        let last = first + wanted.len() - 1;
        let body = self.body_around(first, last);
        let body = body.ok_or_else(|| format!("`{find}` is not within the body of a function"))?;
        let replacement = (self.bytes(first, last), replace.clone());
        self.edits.entry(body).or_default().entry(number).or_default().push(replacement);
        Ok(())
    }

    /// Returns the braces of the outermost function that contains these tokens.
    fn body_around(&self, first: usize, last: usize) -> Option<(usize, usize)> {
        let (mut at, mut in_signature) = (0, false);
        while at < first {
            match self.code[at].text.as_str() {
                "fn" => in_signature = self.code[at + 1].text != "(",
                ";" => in_signature = false,
                "(" | "[" if in_signature => at = closing(&self.code, at),
                "{" if in_signature => {
                    let end = closing(&self.code, at);
                    if last < end {
                        return Some((at, end));
                    }
                    (at, in_signature) = (end, false);
                }
                _ => {}
            }
            at += 1;
        }
        None
    }

    fn bytes(&self, first: usize, last: usize) -> Range<usize> {
        self.spans[first].start..self.spans[last].end
    }

    /// Returns the text with all edits behind their switches.
    fn planted(&self) -> String {
        let bodies = self.edits.iter().map(|(&(open, close), bugs)| {
            let body = self.bytes(open, close);
            let mut arms = String::new();
            for (number, edits) in bugs {
                arms += &format!("{number} => {} ", self.splice(body.clone(), edits.clone()));
            }
            let original = &self.text[body.clone()];
            (body, format!("{{ match crate::sabotage::bug() {{ {arms}_ => {original} }} }}"))
        });
        self.splice(0..self.text.len(), bodies.collect()) + &self.appended
    }

    /// Returns a part of the text with these replacements, which must not overlap.
    fn splice(&self, part: Range<usize>, mut replacements: Vec<Replacement>) -> String {
        replacements.sort_by_key(|(bytes, _)| bytes.start);
        let (mut out, mut at) = (String::new(), part.start);
        for (bytes, new) in replacements {
            assert!(at <= bytes.start, "two edits of a bug overlap at `{}`", &self.text[bytes]);
            out += &self.text[at..bytes.start];
            out += &new;
            at = bytes.end;
        }
        out + &self.text[at..part.end]
    }
}

#[cfg(test)]
mod tests {
    use super::super::{EXAMPLE, parse};
    use super::*;

    fn planted(list: &str, source: &str) -> Result<String, String> {
        let read = |file: &str| file.ends_with("/x.rs").then(|| source.to_owned());
        let files = plant(&parse("x.toml".as_ref(), list), read).map_err(|all| all.concat())?;
        Ok(files.into_values().collect())
    }

    #[test]
    fn each_bug_gets_its_own_copy_of_the_body() {
        let second = EXAMPLE
            .replace("001-a\"", "002-b\"\nappend = { file = 'src/x.rs', items = 'use e;' }")
            .replace("b(1, 2)", "c()")
            + "[[bug.edit]]\nfile = 'src/x.rs'\nfind = 'a();'\nreplace = ''";
        let source = "fn e() {} fn f(_: [u8; 1]) { a(); b(1, 2); c() } ";
        let expected = "fn e() {} fn f(_: [u8; 1]) { match crate::sabotage::bug() { \
                        1 => { a(); d(); c() } 2 => {  b(1, 2); d() } _ => { a(); b(1, 2); c() } \
                        } } use e;";
        assert_eq!(planted(&format!("{EXAMPLE}{second}"), source).as_deref(), Ok(expected));
    }

    #[test]
    fn formatting_comments_and_tests_do_not_displace_a_bug() {
        let source = "/// Größe: b(1, 2)\nfn f() { ab(1, 2); b(\n  1, // one\n  2,\n); }\n\
                      mod tests { fn t() { b(1, 2) } }";
        let planted = planted(EXAMPLE, source).unwrap();
        assert!(planted.contains("1 => { ab(1, 2); d(); } _"), "{planted}");
    }

    #[test]
    fn a_bug_that_does_not_apply_is_reported() {
        let fits = "fn f() { b(1, 2) }";
        let cases = [
            (EXAMPLE.to_owned(), "fn f() { b(1, 3) }", "occurs 0 times"),
            (EXAMPLE.to_owned(), "fn f() { b(1, 2);\nb(1, 2) }", "2 times, in lines [1, 2]"),
            (EXAMPLE.to_owned(), "fn f() {} const C: T = { b(1, 2) };", "not within the body"),
            (EXAMPLE.to_owned(), "trait T { fn f(); const C: T = { b(1, 2) }; }", "not within"),
            (EXAMPLE.replace("d()", "b(1,2,)"), fits, "changes no code"),
            (EXAMPLE.replace("b(1, 2)", "// b"), fits, "changes no code"),
            (EXAMPLE.replace("x.rs", "y.rs"), fits, "no such file"),
            (EXAMPLE.replace("x.rs", "sim/x.rs"), fits, "the code that the simulator runs"),
        ];
        for (list, source, why) in cases {
            let error = planted(&list, source).expect_err(why);
            assert!(error.starts_with("001-a: src/") && error.contains(why), "{error}");
        }
    }
}
