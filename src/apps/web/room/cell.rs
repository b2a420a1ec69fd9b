//! Keeps a user's text from becoming a formula, a number, a date or a truth value in a spreadsheet.
//!
//! A spreadsheet converts cells whatever their quotes say, by the rules of its own language. The
//! words here are English, German, French, Spanish, Portuguese, Italian and Dutch.

/// The texts that become truth values or errors, in lower case.
const CONSTANTS: &str = "true false wahr falsch vrai faux verdadero verdadeiro vero falso waar \
                         onwaar #n/a #div/0! #name? #null! #num! #ref! #value!";

/// The characters other than digits and letters in numbers, amounts, dates and times.
const NUMBER_SIGNS: &str = " \u{a0}\u{202f}.,:/'%()+-$€£¥₹₩₽฿";

/// The names of months and weekdays. Their first three letters, or more, stand for them.
const DATE_NAMES: &str = "january february march april may june july august september october \
    november december monday tuesday wednesday thursday friday saturday sunday \
    januar jänner februar märz mrz mai juni juli oktober dezember \
    janvier février mars avril juin juillet août septembre octobre novembre décembre \
    enero febrero marzo abril mayo junio julio agosto septiembre octubre noviembre diciembre \
    janeiro fevereiro março maio junho julho setembro outubro novembro dezembro \
    gennaio febbraio aprile maggio giugno luglio settembre ottobre dicembre \
    januari februari maart mrt mei augustus";

/// The other words in numbers, dates and times, also those of Chinese, Japanese and Korean dates.
const DATE_WORDS: &str = "e t z a p m am pm st nd rd th de 年 月 日 時 时 分 秒 년 월 일";

/// Returns a user's text with an apostrophe wherever a spreadsheet would convert or compute it. A
/// spreadsheet that expects semicolons also begins a cell after each of them, and after each line
/// end, whatever the quotes say.
pub(super) fn as_text(text: &str) -> String {
    let mut cell = String::with_capacity(text.len() + 1);
    for (index, part) in text.split_inclusive([';', '\n', '\t']).enumerate() {
        let start = part.trim_start_matches(|char: char| char.is_whitespace() || char == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
        if is_formula || index == 0 && (is_value(text) || part.starts_with('\'')) {
            cell.push('\'');
        }
        cell.push_str(part);
    }
    cell
}

/// Whether a text is a constant, or has a digit and no words but those of numbers and dates.
fn is_value(text: &str) -> bool {
    let text = text.trim().to_lowercase();
    if !text.contains(char::is_numeric) || text.starts_with('#') {
        return CONSTANTS.split(' ').any(|constant| constant == text);
    }
    let is_in_number = |char: char| char.is_numeric() || NUMBER_SIGNS.contains(char);
    let mut words = text.split(is_in_number).filter(|word| !word.is_empty());
    words.all(|word| {
        let is_name = || DATE_NAMES.split(' ').any(|name| name.starts_with(word));
        DATE_WORDS.split(' ').any(|it| it == word) || word.chars().count() >= 3 && is_name()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fails if a spreadsheet can compute or convert a user's text, or if ordinary text changes.
    #[test]
    fn exported_text_is_not_interpreted_by_spreadsheets() {
        let formulas = ["=1+1", "+49 30", "-A1", "@SUM(1)", " =1", "＝1", "'a"];
        let numbers = ["1/2", "007", "1e5", "¥5", "１２", "True", " FALSE", "wahr", "#DIV/0!"];
        let dates = ["March 3", "3-Mar", "SEPT2", "Mon, May 4th 2026", "3. März", "3月4日"];
        let times = ["10:30 PM", "9am", "9 a.m.", "2026-03-04T10:30:00Z"];
        for text in [&formulas[..], &numbers, &dates, &times].concat() {
            assert_eq!(as_text(text), format!("'{text}"));
        }
        assert_eq!(as_text("\t=1;=2\n\"=3"), "\t'=1;'=2\n'\"=3");
        for text in
            ["a = b - c", "3 apples; 2 pears", "March", "Room 3", "<3", "true, I think", "作业", ""]
        {
            assert_eq!(as_text(text), text);
        }
    }
}
