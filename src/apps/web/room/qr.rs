//! The QR code of an invitation. The page builds the link, since only it knows its own address.

use qrcode::{Color, EcLevel, QrCode};

/// Returns the rows of a text's QR code, with `1` for a dark module; none if the text is too long.
pub(super) fn rows(text: &str) -> Vec<String> {
    let encode = |level| QrCode::with_error_correction_level(text, level).ok();
    let Some(code) = [EcLevel::M, EcLevel::L].into_iter().find_map(encode) else {
        return Vec::new();
    };
    let row = |row: &[Color]| row.iter().map(|color| color.select('1', '0')).collect();
    code.to_colors().chunks(code.width()).map(row).collect()
}
