//! Reading earlier messages, and the hint below the input box.

use libtest_mimic::Failed;

use super::room::Room;
use crate::support::Run;
use crate::support::browser::ENTER;

/// Fails if the message at the top moves when earlier ones of its author arrive in several parts.
pub(super) async fn position() -> Result<(), Failed> {
    let room = Room::start("").await?;
    let lines: String = (0..450).map(|line| format!("{line} {}\n", "long ".repeat(60))).collect();
    room.cluster.command("chat --name=ines").run_with(lines)?.success()?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.sees("#lines li:last-child", "449 long")?;
    let count = "document.querySelectorAll('#lines li[id]').length";
    browser.run(&format!(
        "log.scrollTop = 0;
         window.first = document.querySelector('#lines .text');
         window.before = {{ top: first.getBoundingClientRect().top, count: {count} }};
         older.click()"
    ))?;
    browser.wait_for(&format!("{count} >= Math.min(before.count + 200, 450)"))?;
    let moved = browser.run("return first.getBoundingClientRect().top - before.top")?;
    // Each part can round the position to a whole pixel.
    assert!(moved.as_f64().is_some_and(|pixels| pixels.abs() < 12.0), "{moved}");
    Ok(())
}

/// Fails if the hint says that Enter sends while Enter adds a line to a code block, or the reverse.
pub(super) async fn hint() -> Result<(), Failed> {
    let room = Room::start("").await?;
    room.join("a", "ann")?;
    let browser = &room.browser;
    browser.fill("#text", "```")?;
    browser.sees("#hint", "Enter adds a line")?;
    browser.press(&format!("{ENTER}a{ENTER}```"))?;
    browser.sees("#hint", "Enter to send")?;
    browser.press(&ENTER.to_string())?;
    browser.sees("#lines .block", "a")
}
