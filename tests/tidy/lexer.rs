//! A lexer for the part of Rust that these tests need: it separates code from comments, and splits
//! it into words.
//!
//! Comments and the content of literals are replaced by blanks first, so comments may mention what
//! code must not use. There is no parser. All rules concern words, paths, braces and lines, for
//! which a list of tokens is enough.

/// A token of code with its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    /// The text of the token: a word, a number, `::`, or one punctuation character.
    pub(crate) text: String,
    pub(crate) line: usize,
    /// The number of inline modules around the token.
    pub(crate) depth: usize,
}

/// Returns the source with blanks in place of comments and literals. Line breaks stay.
pub(crate) fn blank(source: &str) -> String {
    let chars: Vec<char> = source.chars().collect();
    let mut out = String::with_capacity(source.len());
    let mut at = 0;
    while at < chars.len() {
        let end = skipped(&chars, at);
        if end == at {
            out.push(chars[at]);
            at += 1;
        } else {
            out.extend(chars[at..end].iter().map(|&c| if c == '\n' { '\n' } else { ' ' }));
            at = end;
        }
    }
    out
}

/// Returns the comments and literals in `source` as written, each with its first line.
pub(crate) fn comments_and_literals(source: &str) -> Vec<(usize, String)> {
    let chars: Vec<char> = source.chars().collect();
    let (mut found, mut at, mut line) = (Vec::new(), 0, 1);
    while at < chars.len() {
        let end = skipped(&chars, at);
        if end > at {
            found.push((line, chars[at..end].iter().collect()));
        }
        let next = end.max(at + 1);
        line += chars[at..next].iter().filter(|&&c| c == '\n').count();
        at = next;
    }
    found
}

/// Returns the tokens of the code in `source`.
pub(crate) fn tokens(source: &str) -> Vec<Token> {
    let mut found = words(&blank(source));
    mark_modules(&mut found);
    found
}

/// Returns the end of the comment or literal that begins at `at`, or `at` if there is none.
fn skipped(chars: &[char], at: usize) -> usize {
    let next = chars.get(at + 1).copied();
    let inside_word = at > 0 && is_word(chars[at - 1]);
    match chars[at] {
        '/' if next == Some('/') => find(chars, at, &['\n']),
        '/' if next == Some('*') => block_comment(chars, at),
        '"' => quoted(chars, at + 1),
        'b' | 'c' if !inside_word && next == Some('"') => quoted(chars, at + 2),
        'r' if !inside_word => raw_string(chars, at, at + 1),
        'b' | 'c' if !inside_word && next == Some('r') => raw_string(chars, at, at + 2),
        '\'' => character(chars, at),
        _ => at,
    }
}

fn find(chars: &[char], at: usize, wanted: &[char]) -> usize {
    (at..chars.len()).find(|&i| chars[i..].starts_with(wanted)).unwrap_or(chars.len())
}

fn block_comment(chars: &[char], at: usize) -> usize {
    let (mut depth, mut i) = (0, at);
    while i < chars.len() {
        if chars[i..].starts_with(&['/', '*']) {
            (depth, i) = (depth + 1, i + 2);
        } else if chars[i..].starts_with(&['*', '/']) {
            (depth, i) = (depth - 1, i + 2);
        } else {
            i += 1;
        }
        if depth == 0 {
            return i;
        }
    }
    i
}

fn quoted(chars: &[char], mut i: usize) -> usize {
    while i < chars.len() && chars[i] != '"' {
        i += if chars[i] == '\\' { 2 } else { 1 };
    }
    (i + 1).min(chars.len())
}

/// Returns the end of a raw string like `r"..."` or `r#"..."#`. A raw identifier is not skipped.
fn raw_string(chars: &[char], at: usize, hashes_from: usize) -> usize {
    let hashes = chars[hashes_from..].iter().take_while(|&&c| c == '#').count();
    if chars.get(hashes_from + hashes) != Some(&'"') {
        return at;
    }
    let closing: Vec<char> = std::iter::once('"').chain((0..hashes).map(|_| '#')).collect();
    (find(chars, hashes_from + hashes + 1, &closing) + closing.len()).min(chars.len())
}

/// Returns the end of a character like `'x'` or `'\n'`. A lifetime is not skipped.
fn character(chars: &[char], at: usize) -> usize {
    if chars.get(at + 1) == Some(&'\\') {
        return (find(chars, at + 3, &['\'']) + 1).min(chars.len());
    }
    if chars.get(at + 2) == Some(&'\'') { at + 3 } else { at }
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

fn words(code: &str) -> Vec<Token> {
    let mut found: Vec<Token> = Vec::new();
    for (line, text) in code.lines().enumerate() {
        let mut rest = text.trim_start();
        while let Some(first) = rest.chars().next() {
            let length = if is_word(first) {
                rest.find(|c| !is_word(c)).unwrap_or(rest.len())
            } else if rest.starts_with("::") {
                2
            } else {
                first.len_utf8()
            };
            let text = rest[..length].to_owned();
            found.push(Token { text, line: line + 1, depth: 0 });
            rest = rest[length..].trim_start();
        }
    }
    found
}

/// Returns the index of the bracket that closes the one at `open`, or the last index if none does.
pub(crate) fn closing(tokens: &[Token], open: usize) -> usize {
    let mut depth = 0_usize;
    for (i, token) in tokens.iter().enumerate().skip(open) {
        match token.text.as_str() {
            "{" | "(" | "[" => depth += 1,
            "}" | ")" | "]" => depth = depth.saturating_sub(1),
            _ => {}
        }
        if depth == 0 {
            return i;
        }
    }
    tokens.len() - 1
}

fn mark_modules(tokens: &mut [Token]) {
    for i in 0..tokens.len() {
        let is = |at: usize, text: &str| tokens.get(at).is_some_and(|t| t.text == text);
        if is(i, "mod") && is(i + 2, "{") {
            let end = closing(tokens, i + 2);
            tokens[i + 2..=end].iter_mut().for_each(|t| t.depth += 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(source: &str) -> Vec<String> {
        tokens(source).into_iter().map(|t| t.text).collect()
    }

    #[test]
    fn comments_and_literals_are_no_code() {
        let source = "a /* b /* c */ d */ e // f\n\"g \\\" h\" r#\"i \" j\"# b\"k\" 'l' '\\'' m";
        assert_eq!(texts(source), ["a", "e", "m"]);
    }

    #[test]
    fn lifetimes_and_raw_words_are_code() {
        assert_eq!(texts("&'a r#type"), ["&", "'", "a", "r", "#", "type"]);
    }

    #[test]
    fn lines_are_kept() {
        let found = tokens("/* one\ntwo */ x\n\"a\nb\" y");
        let places: Vec<_> = found.iter().map(|t| (t.text.as_str(), t.line)).collect();
        assert_eq!(places, [("x", 2), ("y", 4)]);
    }

    #[test]
    fn inline_modules_are_marked() {
        let found = tokens("fn a() {} mod t { fn b() {} } fn c() {}");
        let depth = |name: &str| found.iter().find(|t| t.text == name).map(|t| t.depth);
        assert_eq!(["a", "b", "c"].map(depth), [Some(0), Some(1), Some(0)]);
    }
}
