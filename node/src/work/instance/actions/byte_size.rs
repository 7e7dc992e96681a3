//! Writes a number of bytes as the progress messages of Diego do: `12B`, `1.5K`, `3M`.

pub(super) fn byte_size(bytes: u64) -> String {
    const UNITS: [(&str, u32); 4] = [("T", 40), ("G", 30), ("M", 20), ("K", 10)];
    if bytes == 0 {
        return "0".to_owned();
    }
    let Some((unit, shift)) = UNITS.into_iter().find(|(_, shift)| bytes >> shift > 0) else {
        return format!("{bytes}B");
    };
    // In tenths, rounded half up.
    let tenths = (u128::from(bytes) * 10 + (1 << (shift - 1))) >> shift;
    match tenths % 10 {
        0 => format!("{}{unit}", tenths / 10),
        tenth => format!("{}.{tenth}{unit}", tenths / 10),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_written_with_at_most_one_decimal() {
        let cases = [
            (0, "0"),
            (1, "1B"),
            (1_023, "1023B"),
            (1_024, "1K"),
            (1_536, "1.5K"),
            (1024 * 1024 - 1, "1024K"),
            (3 * 1024 * 1024, "3M"),
            (5 * 1024 * 1024 * 1024 + 1024 * 1024 * 512, "5.5G"),
            (1 << 40, "1T"),
        ];
        for (bytes, text) in cases {
            assert_eq!(byte_size(bytes), text);
        }
    }
}
