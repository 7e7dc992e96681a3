//! QR codes for phones.

use qrcode::{QrCode, render::unicode::Dense1x2};

use crate::failure::{Exit, Failure};

/// Black on white, whatever the colours of the terminal are.
const INK: &str = "\x1b[30;107m";
const RESET: &str = "\x1b[0m";

/// Renders an address as a QR code, black on white, for a terminal that supports colours.
///
/// # Errors
/// The address is too long.
pub(super) fn drawn(address: &str) -> Result<String, Failure> {
    let code = QrCode::new(address).map_err(|error| {
        let message = format!("the address does not fit into a QR code: {error}");
        Failure::new(Exit::Usage, message, "open a page with a shorter address")
    })?;
    let lines = code.render::<Dense1x2>().build();
    Ok(lines.lines().map(|line| format!("{INK}{line}{RESET}")).collect::<Vec<_>>().join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_code_is_square_and_has_its_own_colours() {
        let drawn = drawn("https://capstan.example/ui/").unwrap();
        let lines: Vec<&str> = drawn.lines().collect();
        let width = lines[0].trim_start_matches(INK).trim_end_matches(RESET).chars().count();
        // A character has two modules, one above the other.
        assert_eq!(lines.len(), width.div_ceil(2));
        assert!(lines.iter().all(|line| line.starts_with(INK) && line.ends_with(RESET)), "{drawn}");
    }
}
