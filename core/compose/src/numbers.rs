//! Normalizes unquoted numbers that are used as strings: `PORT: 0x50`, `SIZE: 1_000`, `MASK: 022`.
//!
//! Docker's tools parse these as YAML numbers and pass on their decimal form: `80`, `1000`, `18`. Shoal does
//! the same, so that a file keeps its meaning.

/// Returns the string that Docker produces for a number, or `None` if `text` is not a number.
pub(crate) fn normalize_number(text: &str) -> Option<String> {
    if !text.starts_with(|c: char| c.is_ascii_digit() || "+-.".contains(c)) {
        return None;
    }
    let bare = text.replace('_', "");
    parse_integer(&bare).map(|number| number.to_string()).or_else(|| {
        let in_decimal = bare.chars().all(|c| c.is_ascii_digit() || "+-.eE".contains(c));
        let number = bare.parse::<f64>().ok().filter(|number| number.is_finite())?;
        in_decimal.then(|| format_float(number))
    })
}

/// Parses an integer with the prefixes of YAML 1.2 and 1.1. A leading zero means octal.
fn parse_integer(text: &str) -> Option<i128> {
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let lower = digits.to_ascii_lowercase();
    let prefixes = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)];
    let prefixed = prefixes.iter().find_map(|(prefix, radix)| {
        let rest = lower.strip_prefix(prefix)?;
        (!rest.is_empty()).then_some((rest, *radix))
    });
    let (digits, radix) = prefixed.unwrap_or((&lower, 10));
    // Reject a second sign.
    if !digits.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return None;
    }
    let number = i128::from_str_radix(digits, radix).ok()? * sign;
    (i128::from(i64::MIN)..=i128::from(u64::MAX))
        .contains(&number)
        .then_some(number)
}

/// Formats a float with the fewest digits that round-trip, using an exponent from 1e6 upwards and below 1e-4.
fn format_float(number: f64) -> String {
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    match exponent.parse::<i32>() {
        Ok(exponent) if !(-4..6).contains(&exponent) => {
            let sign = if exponent < 0 { '-' } else { '+' };
            format!("{digits}e{sign}{:02}", exponent.abs())
        }
        Ok(_) | Err(_) => number.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::normalize_number;

    /// Expected values are from `docker compose config` 2.40.
    #[test]
    fn numbers_match_docker() {
        let numbers = [
            ("1", "1"),
            ("+5", "5"),
            ("-0", "0"),
            ("00", "0"),
            ("007", "7"),
            ("0755", "493"),
            ("08", "8"),
            ("09.5", "9.5"),
            ("0o17", "15"),
            ("0x10", "16"),
            ("0X1f", "31"),
            ("-0x1F", "-31"),
            ("0b11", "3"),
            ("1_000", "1000"),
            ("18446744073709551615", "18446744073709551615"),
            ("1000000000000000000000", "1e+21"),
            ("1.10", "1.1"),
            ("1.0", "1"),
            ("-0.50", "-0.5"),
            (".5", "0.5"),
            ("5.", "5"),
            ("1e3", "1000"),
            ("100000.0", "100000"),
            ("1000000.0", "1e+06"),
            ("1234567.5", "1.2345675e+06"),
            ("0.0001", "0.0001"),
            ("0.00001", "1e-05"),
        ];
        for (written, read) in numbers {
            assert_eq!(normalize_number(written).as_deref(), Some(read), "{written}");
        }
        for text in [
            "",
            "-",
            ".",
            "1e",
            "12:30",
            "1.2.3",
            "2020-01-01",
            "_1",
            "0x",
            "0xg",
            "+-5",
            "0x+5",
            "inf",
            "-inf",
            "nan",
            "1e999",
        ] {
            assert_eq!(normalize_number(text), None, "{text}");
        }
    }
}
