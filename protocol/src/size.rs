//! Sizes as people write them in settings and options.

/// A number of bytes with Redis' units: `k` is 1000, `kb` and `kib` are 1024, and so on. With such a unit it may have a fraction.
pub fn parse_memory(text: &str) -> Option<u64> {
    let number_len = text.bytes().take_while(|byte| byte.is_ascii_digit() || *byte == b'.').count();
    let (number, unit) = text.split_at(number_len);
    let factor = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => return number.parse().ok(),
        "k" => 1000,
        "kb" | "kib" => 1 << 10,
        "m" => 1_000_000,
        "mb" | "mib" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" | "gib" => 1 << 30,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let whole_bytes = whole.parse::<u64>().ok()?.checked_mul(factor)?;
    let divisor = 10_u64.checked_pow(fraction.len() as u32)?;
    let fraction_bytes = fraction.parse::<u64>().ok()?.checked_mul(factor)? / divisor;
    whole_bytes.checked_add(fraction_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_may_have_a_fraction_and_a_binary_unit() {
        for (text, bytes) in
            [("7", 7), ("2K", 2000), ("1GiB", 1 << 30), ("1.5gb", 3 << 29), ("0.05m", 50_000)]
        {
            assert_eq!(parse_memory(text), Some(bytes), "{text}");
        }
        for text in ["", "gb", "1.5", "1.gb", ".5gb", "1.2.3gb", "1,5gb", "-1gb", "1 gb", "99999999999gb"] {
            assert_eq!(parse_memory(text), None, "{text}");
        }
    }
}
