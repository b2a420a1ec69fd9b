//! The layout of all tables that commands print.

use comfy_table::presets::NOTHING;
use comfy_table::{Row, Table};

/// Returns aligned columns without borders or trailing spaces. An empty `header` is left out.
pub(crate) fn table(header: &[&str], rows: impl IntoIterator<Item: Into<Row>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).add_rows(rows);
    if !header.is_empty() {
        table.set_header(header);
    }
    table.trim_fmt()
}
