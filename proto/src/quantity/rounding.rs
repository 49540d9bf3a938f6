//! Rewrites quantities that only Kubernetes' syntax allows (`1.2Gi`, `500u`, `1e3`) as whole amounts, rounded up as it does.
//!
//! Stored quantities keep the narrower syntax of the parent module: servers and agents of earlier releases read them too, and
//! all servers must count the same. Text that is in that syntax already, or is no quantity, stays as it is.

use super::{Bytes, Devices, MilliCpu};

/// Kubernetes caps amounts at this.
const AMOUNT_MAX: u64 = i64::MAX.unsigned_abs();
/// Each stands for 1,024 times the one before it.
const BINARY: [&str; 6] = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
/// Each with its power of ten.
const DECIMAL: [(&str, i64); 10] = [
    ("n", -9),
    ("u", -6),
    ("m", -3),
    ("", 0),
    ("k", 3),
    ("M", 6),
    ("G", 9),
    ("T", 12),
    ("P", 15),
    ("E", 18),
];

/// To whole thousandths of a core.
pub(crate) fn cpu(text: &mut String) {
    if text.parse::<MilliCpu>().is_err()
        && let Some(amount) = rounded_up(text, 3)
    {
        *text = MilliCpu(amount).to_string();
    }
}

/// To whole bytes, or bits per second.
pub(crate) fn bytes(text: &mut String) {
    if text.parse::<Bytes>().is_err()
        && let Some(amount) = rounded_up(text, 0)
    {
        *text = Bytes(amount).to_string();
    }
}

/// Devices and objects cannot be divided: a fraction stays, for validation to refuse.
pub(crate) fn count(text: &mut String) {
    if text.parse::<Devices>().is_err()
        && let Some(thousandths) = rounded_up(text, 3).filter(|it| it.is_multiple_of(1_000))
    {
        *text = (thousandths / 1_000).to_string();
    }
}

/// The quantity times ten to the power of `scale`. Exact for any number of digits, and linear in it.
fn rounded_up(text: &str, scale: i64) -> Option<u64> {
    let text = text.trim();
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let end = unsigned.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(unsigned.len());
    let (number, suffix) = unsigned.split_at(end);
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') || (whole.is_empty() && fraction.is_empty()) {
        return None;
    }
    let (factor, exponent) = multiplier(suffix)?;
    let digits = multiplied(whole.bytes().chain(fraction.bytes()), factor);
    let exponent =
        exponent.saturating_add(scale).saturating_sub(i64::try_from(fraction.len()).ok()?);
    let places = usize::try_from(exponent.min(0).unsigned_abs()).unwrap_or(usize::MAX);
    let (below, above) = digits.split_at(places.min(digits.len()));
    let amount = above
        .iter()
        .rev()
        .fold(0u64, |sum, digit| sum.saturating_mul(10).saturating_add(u64::from(*digit)));
    let power = 10u64.saturating_pow(u32::try_from(exponent.max(0)).unwrap_or(u32::MAX));
    let rest = u64::from(below.iter().any(|digit| *digit != 0));
    let amount = amount.saturating_mul(power).saturating_add(rest).min(AMOUNT_MAX);
    (amount == 0 || !text.starts_with('-')).then_some(amount)
}

/// What a suffix stands for: a factor, and a power of ten.
fn multiplier(suffix: &str) -> Option<(u128, i64)> {
    if let Some(index) = BINARY.iter().position(|unit| *unit == suffix) {
        return Some((1 << (10 * (index + 1)), 0));
    }
    match DECIMAL.iter().find(|(unit, _)| *unit == suffix) {
        Some((_, exponent)) => Some((1, *exponent)),
        None => Some((1, suffix.strip_prefix(['e', 'E'])?.parse().ok()?)),
    }
}

/// The decimal digits of the product, the least significant first.
fn multiplied(number: impl DoubleEndedIterator<Item = u8>, factor: u128) -> Vec<u8> {
    let mut rest = number.rev().map(|digit| u128::from(digit - b'0')).peekable();
    let mut digits = Vec::new();
    let mut carry = 0;
    while carry > 0 || rest.peek().is_some() {
        carry += rest.next().unwrap_or(0) * factor;
        digits.push(u8::try_from(carry % 10).expect("a remainder of ten is one digit"));
        carry /= 10;
    }
    digits
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_fraction_of_a_binary_unit_is_rounded_up(thousandths in 0u64..1_000_000) {
            let mut text = format!("{}.{:03}Gi", thousandths / 1_000, thousandths % 1_000);
            bytes(&mut text);
            prop_assert_eq!(text.parse(), Ok(Bytes((thousandths << 30).div_ceil(1_000))));
        }

        #[test]
        fn text_stays_or_becomes_readable(before in "[-+ ]?[0-9.]{0,25}([eE][-+]?[0-9]{0,20}|[numkKEé]i?)?") {
            let mut text = before.clone();
            cpu(&mut text);
            prop_assert!(text == before || text.parse::<MilliCpu>().is_ok());
        }
    }
}
