//! Translates the cron syntax of Kubernetes into plain lists. The cron library rejects some of it
//! (`0/5`, `?`) and interprets some differently (`*/1`).

use std::collections::BTreeSet;

/// The valid values of a field. `names` are aliases, starting at the first value.
struct FieldRange {
    first: usize,
    last: usize,
    names: &'static [&'static str],
}

const MINUTES: FieldRange = FieldRange { first: 0, last: 59, names: &[] };
const HOURS: FieldRange = FieldRange { first: 0, last: 23, names: &[] };
const DAYS: FieldRange = FieldRange { first: 1, last: 31, names: &[] };
const MONTHS: FieldRange = FieldRange {
    first: 1,
    last: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
const WEEKDAYS: FieldRange =
    FieldRange { first: 0, last: 6, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };

/// The maximum number of days in each month.
const MONTH_LENGTHS: [usize; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];

/// The values that a field selects.
#[derive(Default)]
struct Field {
    values: BTreeSet<usize>,
    /// A wildcard in the day or weekday field lets the other field decide. A full range does not.
    is_wildcard: bool,
}

/// Rewrites each field as `*` or a list of numbers. Fields in another syntax are left to the
/// library.
pub(super) fn expand(expression: &str) -> String {
    let fields: Vec<&str> = expression.split_whitespace().collect();
    if fields.len() != 5 {
        return expression.to_owned();
    }
    let expanded = fields.iter().zip([MINUTES, HOURS, DAYS, MONTHS, WEEKDAYS]).map(
        |(text, range)| match range.parse(text) {
            Some(field) if field.is_wildcard => "*".to_owned(),
            Some(field) => Vec::from_iter(field.values.iter().map(usize::to_string)).join(","),
            None => (*text).to_owned(),
        },
    );
    Vec::from_iter(expanded).join(" ")
}

/// Whether the expression selects only days that none of its months has.
pub(super) fn is_impossible_date(expression: &str) -> bool {
    let fields: Vec<&str> = expression.split_whitespace().collect();
    let &[_, _, days, months, weekdays] = &fields[..] else { return false };
    let (Some(days), Some(months), Some(weekdays)) =
        (DAYS.parse(days), MONTHS.parse(months), WEEKDAYS.parse(weekdays))
    else {
        return false;
    };
    let longest = months.values.iter().map(|month| &MONTH_LENGTHS[month - 1]).max();
    weekdays.is_wildcard && days.values.first() > longest
}

impl FieldRange {
    /// Parses a list of `*`, `?`, `N` or `N-M`, each with an optional `/STEP`. `N/STEP` runs to the
    /// last value.
    fn parse(&self, text: &str) -> Option<Field> {
        let mut field = Field::default();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (range, step) = match part.split_once('/') {
                Some((range, step)) => (range, Some(step.parse().ok().filter(|step| *step > 0)?)),
                None => (part, None),
            };
            let (first, last) = match range.split_once('-') {
                _ if range == "*" || range == "?" => {
                    field.is_wildcard |= step.is_none_or(|step: usize| step == 1);
                    (self.first, self.last)
                }
                Some((first, last)) => (self.value(first)?, self.value(last)?),
                None if step.is_some() => (self.value(range)?, self.last),
                None => (self.value(range)?, self.value(range)?),
            };
            if first > last {
                return None;
            }
            field.values.extend((first..=last).step_by(step.unwrap_or(1)));
        }
        (!field.values.is_empty()).then_some(field)
    }

    fn value(&self, text: &str) -> Option<usize> {
        let named = self.names.iter().position(|name| name.eq_ignore_ascii_case(text));
        // To the library, a plus before the weekday means that day and weekday must both match.
        let number = || text.parse().ok().filter(|_| !text.starts_with('+'));
        let value = named.map(|index| self.first + index).or_else(number)?;
        (self.first..=self.last).contains(&value).then_some(value)
    }
}

/// Parses a Go duration (`1h30m`, `1.5h`) into milliseconds, rounded down to whole seconds and at
/// least one second.
pub(super) fn interval_ms(text: &str) -> Option<u64> {
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
    let mut nanoseconds = 0.0;
    if rest != "0" {
        loop {
            let (number, tail) = rest.split_at(rest.find(|character| !is_numeric(character))?);
            let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
            nanoseconds += number.parse::<f64>().ok()? * nanoseconds_in(unit)?;
            rest = tail;
            if rest.is_empty() {
                break;
            }
        }
    }
    // Go's durations end at 2^63 nanoseconds.
    if nanoseconds >= 2_f64.powi(63) {
        return None;
    }
    let seconds = if text.starts_with('-') { 0 } else { (nanoseconds.round() / 1e9) as u64 };
    Some(seconds.max(1) * 1_000)
}

fn nanoseconds_in(unit: &str) -> Option<f64> {
    Some(match unit {
        "ns" => 1.0,
        "us" | "\u{b5}s" | "\u{3bc}s" => 1e3,
        "ms" => 1e6,
        "s" => 1e9,
        "m" => 60e9,
        "h" => 3_600e9,
        _ => return None,
    })
}
