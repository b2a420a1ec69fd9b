//! Matches the terms of a search against texts, whatever keyboard has typed either.
//!
//! Only queries use this folding, so it can change between releases.

use unicode_normalization::UnicodeNormalization;

/// The maximum number of terms that count, which bounds the work for each line.
const TERMS_MAX: usize = 32;

/// The folded terms of a search: its words, and its phrases in double quotes.
#[derive(Debug)]
pub(crate) struct Terms(Vec<String>);

impl Terms {
    pub(crate) fn new(query: &str) -> Terms {
        let query = fold(query.as_bytes());
        let parts = query.split('"').enumerate().flat_map(|(index, part)| {
            let is_phrase = index % 2 == 1;
            part.split(move |char: char| char == ' ' && !is_phrase)
        });
        let terms = parts.filter(|term| !term.is_empty()).take(TERMS_MAX);
        let terms: Vec<String> = terms.map(str::to_owned).collect();
        // A query of quotes alone looks for these.
        Terms(if terms.is_empty() { vec![query] } else { terms })
    }

    /// Whether each term is in the text or in the name of its sender.
    pub(crate) fn match_line(&self, sender: &[u8], text: &[u8]) -> bool {
        let (sender, text) = (fold(sender), fold(text));
        self.0.iter().all(|term| text.contains(term) || sender.contains(term))
    }
}

/// Returns a text without case and accents, and with one kind of apostrophe, quote, dash and blank.
fn fold(text: &[u8]) -> String {
    let text = String::from_utf8_lossy(text);
    if text.is_ascii() && !text.contains(['`', '\t', '\n']) {
        return text.to_ascii_lowercase();
    }
    // Punctuation comes first, because an acute accent alone decomposes into a blank and a mark.
    let chars = text.chars().map(plain_punctuation).nfkd().map(plain_punctuation);
    let chars = chars.filter(|char| !is_optional(*char));
    // Going through upper case unifies `ß` with `ss`, `ı` with `i`, and both sigmas.
    let chars = chars.flat_map(char::to_lowercase).flat_map(char::to_uppercase);
    let mut folded = String::with_capacity(text.len());
    // Composition keeps a Korean syllable from matching the beginning of another one.
    for char in chars.flat_map(char::to_lowercase).nfc() {
        match plain_letters(char) {
            Some(letters) => folded.push_str(letters),
            None => folded.push(char),
        }
    }
    folded
}

fn plain_punctuation(char: char) -> char {
    match char {
        '`' | '\u{b4}' | '\u{2b9}' | '\u{2bb}' | '\u{2bc}' | '\u{5f3}' | '\u{2032}' => '\'',
        '\u{2018}'..='\u{201b}' => '\'',
        '\u{201c}'..='\u{201f}' | '\u{ab}' | '\u{bb}' => '"',
        '\u{2010}'..='\u{2015}' | '\u{2212}' => '-',
        _ if char.is_whitespace() => ' ',
        _ => char,
    }
}

/// Whether people leave a character out: an accent, a Hebrew or Arabic vowel mark, or an invisible
/// character. The marks of other scripts, such as Indic vowels, make different words.
fn is_optional(char: char) -> bool {
    matches!(
        u32::from(char),
        0xad | 0x300..=0x36f
            | 0x591..=0x5bd
            | 0x5bf
            | 0x5c1..=0x5c2
            | 0x5c7
            | 0x640
            | 0x64b..=0x65f
            | 0x670
            | 0x1ab0..=0x1aff
            | 0x1dc0..=0x1dff
            | 0x200b..=0x200f
            | 0x2060
            | 0xfe00..=0xfe0f
    )
}

/// Returns the usual spelling of a Latin letter that Unicode does not decompose.
fn plain_letters(char: char) -> Option<&'static str> {
    Some(match char {
        'æ' => "ae",
        'đ' | 'ð' => "d",
        'ħ' => "h",
        'ł' => "l",
        'ø' => "o",
        'œ' => "oe",
        'þ' => "th",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn finds(query: &str, text: &str) -> bool {
        Terms::new(query).match_line("Zoë".as_bytes(), text.as_bytes())
    }

    /// Fails if a step of the folding is missing, for the query or for the text.
    #[test]
    fn search_normalizes_both_query_and_text() {
        for (one, other) in [
            ("resume", "Résumé"),
            ("résumé", "re\u{301}sume\u{301}"),
            ("izmir", "İzmir"),
            ("ISPARTA", "ısparta"),
            ("lodz", "Łódź"),
            ("strasse", "STRAẞE"),
            ("viet", "Việt"),
            ("οδος", "ΟΔΌΣ"),
            ("don't", "don’t"),
            ("don`t", "don´t"),
            ("e-mail", "ｅ‑mail"),
            ("שלום", "שָׁלוֹם"),
        ] {
            assert!(finds(one, other) && finds(other, one), "{one} and {other}");
        }
        for (query, text) in [("하", "한"), ("か", "が"), ("कम", "काम"), ("resume", "rsum")]
        {
            assert!(!finds(query, text), "{query} finds {text}");
        }
    }

    /// Fails if the words must be adjacent, if one of them is enough, or if a phrase is split.
    #[test]
    fn each_word_must_be_somewhere_in_the_line() {
        let text = "The exam\nis on Monday";
        for query in ["monday  exam", "zoe\u{3000}exam", "“exam is” mon", "\"on monday"] {
            assert!(finds(query, text), "{query}");
        }
        for query in ["exam friday", "\"monday exam\"", "\""] {
            assert!(!finds(query, text), "{query}");
        }
    }
}
