//! Renders a message in Slack's format as the plain text that a reader would see in Slack.
//!
//! A link becomes `label (address)`, so that it works on the page and in a terminal. Data that
//! Slack never shows, such as the value of a button, stays out. The JSON parser bounds recursion.

use serde_json::Value;

/// The beginnings of the addresses that Slack turns into links, beside those with `://`.
const SCHEMES: [&str; 2] = ["mailto:", "tel:"];

/// Returns the text of a message. Blocks replace `text`, which Slack then uses only to notify.
pub(super) fn render(text: &str, blocks: &[Value], attachments: &[Value]) -> String {
    let main = or(join(blocks.iter().map(element), "\n"), || markup(text));
    join([main].into_iter().chain(attachments.iter().map(attachment)), "\n")
}

/// Returns the text, or else the attachments, or else the blocks, as one line with its markup.
pub(super) fn flatten(text: &str, blocks: &[Value], attachments: &[Value]) -> Option<String> {
    let of_parts = |parts: &[Value]| {
        let texts: Vec<&str> = parts.iter().flat_map(texts).collect();
        one_line(&texts.join(" "))
    };
    one_line(text).or_else(|| of_parts(attachments)).or_else(|| of_parts(blocks))
}

/// Returns the texts in an attachment or a block of any shape, in reading order.
fn texts(part: &Value) -> Vec<&str> {
    const FIELDS: [&str; 7] = ["pretext", "title", "text", "value", "fields", "elements", "blocks"];
    match part {
        Value::String(text) if !text.trim().is_empty() => vec![text],
        Value::Array(parts) => parts.iter().flat_map(texts).collect(),
        Value::Object(_) => match texts(&part["fallback"]) {
            fallback if !fallback.is_empty() => fallback,
            _ => FIELDS.iter().flat_map(|field| texts(&part[field])).collect(),
        },
        _ => Vec::new(),
    }
}

/// Replaces each run of control characters other than tabs with a blank; `None` if no text is left.
fn one_line(text: &str) -> Option<String> {
    let parts = text.split(|char: char| char.is_control() && char != '\t');
    let line = parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(" ");
    (!line.trim().is_empty()).then_some(line)
}

fn attachment(it: &Value) -> String {
    let text = |field: &str| markup(&scalar(&it[field]));
    let field = |it: &Value| join(["title", "value"].map(|part| markup(&scalar(&it[part]))), ": ");
    let content = [
        link(&text("title"), &text("title_link")),
        text("text"),
        join(list(&it["fields"]).map(field), "\n"),
        elements(&it["blocks"], "\n"),
    ];
    let parts = [
        text("pretext"),
        link(&text("author_name"), &text("author_link")),
        or(join(content, "\n"), || text("fallback")),
        text("image_url"),
        elements(&it["actions"], " "),
        text("footer"),
    ];
    join(parts, "\n")
}

/// Renders a block, a part of one, or a text object.
fn element(it: &Value) -> String {
    let part = |field: &str| element(&it[field]);
    let literal = |field: &str| clean(&scalar(&it[field]));
    match it["type"].as_str().unwrap_or_default() {
        _ if !it.is_object() => markup(&scalar(it)),
        "plain_text" => unescape(&literal("text")),
        "text" | "raw_text" | "markdown" => literal("text"),
        "link" => link(&literal("text"), &literal("url")),
        "emoji" => format!(":{}:", literal("name")),
        "user" => format!("@{}", literal("user_id")),
        "usergroup" => format!("@{}", literal("usergroup_id")),
        "broadcast" => format!("@{}", literal("range")),
        "channel" => format!("#{}", literal("channel_id")),
        "date" => or(literal("fallback"), || literal("timestamp")),
        "color" => literal("value"),
        "button" => link(&format!("[{}]", part("text")), &literal("url")),
        "image" => link(&or(part("title"), || part("alt_text")), &literal("image_url")),
        "video" => {
            let address = or(literal("title_url"), || literal("video_url"));
            join([link(&part("title"), &address), part("description")], "\n")
        }
        "actions" | "context" => elements(&it["elements"], " "),
        "table" => join(list(&it["rows"]).map(|row| elements(row, " | ")), "\n"),
        "rich_text_list" => {
            let item = |(number, item)| match it["style"] == "ordered" {
                true => format!("{number}. {}", element(item)),
                false => format!("• {}", element(item)),
            };
            join((1_usize..).zip(list(&it["elements"])).map(item), "\n")
        }
        "rich_text_section" | "rich_text_quote" | "rich_text_preformatted" => {
            let (mut text, mut is_after_link) = (String::new(), false);
            for inner in list(&it["elements"]) {
                let next = element(inner);
                if std::mem::replace(&mut is_after_link, inner["type"] == "link") {
                    end_link(&mut text, &next);
                }
                text += &next;
            }
            text
        }
        _ => {
            let [fields, inner] = ["fields", "elements"].map(|field| elements(&it[field], "\n"));
            join([part("label"), part("text"), fields, inner, part("accessory")], "\n")
        }
    }
}

fn elements(array: &Value, separator: &str) -> String {
    join(list(array).map(element), separator)
}

/// Resolves the links, mentions and escapes of Slack's markup.
fn markup(text: &str) -> String {
    let text = clean(text);
    let mut pieces = text.split('<');
    let mut shown = unescape(pieces.next().unwrap_or_default());
    for piece in pieces {
        let found = piece.split_once('>');
        match found.and_then(|(inner, rest)| Some((reference(inner)?, unescape(rest)))) {
            Some(((reference, is_link), rest)) => {
                shown += &reference;
                if is_link {
                    end_link(&mut shown, if rest.is_empty() { "<" } else { &rest });
                }
                shown += &rest;
            }
            None => shown.extend(["<", &unescape(piece)]),
        }
    }
    shown
}

/// Renders the text between `<` and `>`, and says whether it is a link. `None` if it is plain text.
fn reference(inner: &str) -> Option<(String, bool)> {
    let (target, label) = inner.split_once('|').unwrap_or((inner, ""));
    let (target, label) = (unescape(target), unescape(label));
    let mention = |sign: char, id: &str| {
        let name = if label.is_empty() { id } else { &label };
        Some((format!("{sign}{}", name.trim_start_matches(sign)), false))
    };
    let is_scheme = |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_alphanumeric());
    let is_address = target.split_once("://").is_some_and(|(scheme, _)| is_scheme(scheme))
        || SCHEMES.iter().any(|scheme| target.starts_with(scheme));
    match target.split_at_checked(1)? {
        _ if is_address => Some((link(&label, &target), true)),
        ("@", id) => mention('@', id),
        ("#", id) => mention('#', id),
        ("!", id @ ("here" | "channel" | "everyone")) => mention('@', id),
        ("!", id) if id.starts_with("subteam^") => mention('@', &id["subteam^".len()..]),
        ("!", _) if !label.is_empty() => Some((label.clone(), false)),
        _ => None,
    }
}

fn link(label: &str, address: &str) -> String {
    let (label, address) = (label.trim(), address.trim().replace(' ', "%20"));
    if address.is_empty() || address.strip_prefix("mailto:") == Some(label) {
        label.to_owned()
    } else if label.is_empty() || label == address {
        address
    } else {
        format!("{label} ({address})")
    }
}

/// Adds a blank after a link, unless the text that follows cannot be taken for a part of it.
fn end_link(text: &mut String, next: &str) {
    let word = next.split(char::is_whitespace).next().unwrap_or_default();
    if !word.trim_matches(['.', ',', ';', ':']).is_empty() {
        text.push(' ');
    }
}

fn unescape(text: &str) -> String {
    text.replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

/// Removes the escape sequences of terminals and other control characters. Line ends become LF.
fn clean(text: &str) -> String {
    let (mut chars, mut clean) = (text.chars().peekable(), String::with_capacity(text.len()));
    while let Some(char) = chars.next() {
        match char {
            // A string, such as a title or a link, ends at BEL or at the next escape sequence.
            '\u{1b}' if chars.next_if(|it| "]PX^_".contains(*it)).is_some() => {
                while chars.next_if(|it| !it.is_control()).is_some() {}
            }
            // Other sequences have parameters, and then one final character.
            '\u{1b}' | '\u{9b}' => {
                let is_csi = char == '\u{9b}' || chars.next_if_eq(&'[').is_some();
                let parameters = ' '..=if is_csi { '?' } else { '/' };
                while chars.next_if(|it| parameters.contains(it)).is_some() {}
                chars.next_if(char::is_ascii_graphic);
            }
            '\r' if chars.peek() == Some(&'\n') => (),
            '\r' | '\n' | '\u{b}' | '\u{c}' | '\u{85}' => clean.push('\n'),
            _ if char.is_control() && char != '\t' => (),
            _ => clean.push(char),
        }
    }
    clean
}

/// Returns a string, a number or a truth value as text, and nothing for other values.
fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(_) | Value::Bool(_) => value.to_string(),
        _ => String::new(),
    }
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Joins the parts that are not blank.
fn join(parts: impl IntoIterator<Item = String>, separator: &str) -> String {
    let parts: Vec<String> = parts.into_iter().collect();
    let parts = parts.iter().map(|part| part.trim_start_matches('\n').trim_end());
    parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join(separator)
}

fn or(text: String, other: impl FnOnce() -> String) -> String {
    if text.trim().is_empty() { other() } else { text }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Fails if a link does not work, if an escape stays, or if plain text is taken for markup.
    #[test]
    fn slack_markup_is_converted_to_plain_text() {
        let cases = [
            (
                "<https://ci/j?a=7&amp;b|nightly>: p99 &gt; 2",
                "nightly (https://ci/j?a=7&b): p99 > 2",
            ),
            ("*<http://a/b c>* <http://d><http://e>", "*http://a/b%20c * http://d http://e"),
            ("<!here> <@U1|ann> <@U2> <#C1|ops> <!subteam^S1|@dev>", "@here @ann @U2 #ops @dev"),
            ("<!date^1^{date}|May 1> <mailto:a@b.c|a@b.c>", "May 1 a@b.c"),
            (
                "a < b, <div> <ü> <> &amp;lt; &lt;http://a&gt;",
                "a < b, <div> <ü> <> &lt; <http://a>",
            ),
            ("\x1b[1;31mFAILED\x1b(B\x1b[m 3\x1b[2K\r\nof\t4\0\x1b", "FAILED 3\nof\t4"),
            ("\x1b]0;title\x07a \x1b]8;;file:x\x1b\\b\x1b]8;;\x1b\\", "a b"),
        ];
        for (text, shown) in cases {
            assert_eq!(render(text, &[], &[]), shown);
        }
    }

    /// Fails if the fallback replaces the content, or if a field loses its value.
    #[test]
    fn attachments_follow_the_text() {
        let alert = json!({
            "title": "Slow", "title_link": "http://a/#/x", "text": "web1\nweb2\n", "fallback": "no",
            "color": "danger", "footer": "prod", "fields": [{"title": "p99", "value": 4}],
            "actions": [{"type": "button", "text": "Mute", "url": "http://m", "value": "no"}],
        });
        assert_eq!(
            render("2 alerts", &[], &[alert, json!({"fallback": "disk", "title": ""})]),
            "2 alerts\nSlow (http://a/#/x)\nweb1\nweb2\np99: 4\n[Mute] (http://m)\nprod\ndisk"
        );
    }

    /// Fails if a bare link is lost, or if the data of a button or a menu is shown.
    #[test]
    fn blocks_replace_the_text() {
        let text = |text| json!({"type": "plain_text", "text": text});
        let section = |words| json!({"type": "rich_text_section", "elements": words});
        let words = json!([
            {"type": "text", "text": "see &gt; "}, {"type": "link", "url": "http://a"},
            {"type": "text", "text": "now"},
        ]);
        let items = [section(json!([{"type": "emoji", "name": "x"}]))];
        let blocks = [
            json!({"type": "header", "text": text("Build")}),
            json!({"type": "divider", "block_id": "no"}),
            json!({"type": "section", "fields": [{"type": "mrkdwn", "text": "<http://b|log>"}],
                   "accessory": {"type": "overflow", "options": [{"value": "no"}]}}),
            json!({"type": "rich_text", "elements": [
                section(words), {"type": "rich_text_list", "style": "ordered", "elements": items},
            ]}),
            json!({"type": "actions", "elements": [
                {"type": "button", "text": text("Retry"), "value": "no"},
            ]}),
        ];
        let shown = "Build\nlog (http://b)\nsee &gt; http://a now\n1. :x:\n[Retry]";
        assert_eq!(render("no", &blocks, &[]), shown);
        assert_eq!(render("yes", &blocks[1..2], &[]), "yes");
    }
}
