//! Cron schedules in a time zone. Admission and the CronJob controller both use this module, so
//! they interpret a schedule in the same way. Pure.

mod syntax;

use chrono::{DateTime, Utc};
use chrono_tz::Tz;
use croner::{
    Cron,
    parser::{CronParser, Seconds, Year},
};

/// A recurring schedule.
#[derive(Debug, Clone)]
pub enum Schedule {
    /// A cron expression, evaluated in a time zone.
    Calendar(Box<Cron>, Tz),
    /// A fixed interval in milliseconds.
    Every(u64),
    /// A date that does not exist, such as 31 February. The job can only be started manually.
    Never,
}

/// The reason why a schedule is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadSchedule {
    /// The expression cannot be parsed.
    #[error("is not a cron expression: {0}")]
    Expression(String),
    /// The expression uses `L`, `W`, `#` or `+`, and no day matches it.
    #[error("never fires: no day matches it")]
    Never,
    /// The time zone database has no such name.
    #[error("is not a name in the time zone database")]
    Zone,
}

impl Schedule {
    /// Parses five cron fields, a macro such as `@hourly`, or `@every 1h30m`. An empty zone means
    /// UTC.
    pub fn parse(expression: &str, zone: &str) -> Result<Self, BadSchedule> {
        let zone = if zone.is_empty() { Ok(Tz::UTC) } else { zone.parse() };
        let zone = zone.map_err(|_| BadSchedule::Zone)?;
        let invalid = |problem: &str| BadSchedule::Expression(problem.to_owned());
        if expression.contains("TZ=") {
            return Err(invalid("the time zone belongs in spec.timeZone"));
        }
        if let Some(interval) = expression.strip_prefix("@every ") {
            let ms = syntax::interval_ms(interval.trim());
            return ms
                .map(Self::Every)
                .ok_or_else(|| invalid("@every takes a duration like 1h30m"));
        }
        let parser =
            CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed).build();
        let cron = parser
            .parse(&syntax::expand(expression))
            .map_err(|error| invalid(&error.to_string()))?;
        // Detect impossible dates directly: searching all years for one takes seconds.
        if syntax::is_impossible_date(expression) {
            return Ok(Self::Never);
        }
        let schedule = Self::Calendar(Box::new(cron), zone);
        // Every existing date falls on each weekday within 28 years.
        if schedule.next_ms(0, 0).is_none() { Err(BadSchedule::Never) } else { Ok(schedule) }
    }

    /// Returns the first occurrence after `now_ms`, in milliseconds since the epoch. Intervals
    /// count from `since_ms`.
    pub fn next_ms(&self, since_ms: u64, now_ms: u64) -> Option<u64> {
        match self {
            Self::Calendar(cron, zone) => {
                millis(&cron.find_next_occurrence(&local(now_ms, *zone)?, false).ok()?)
            }
            Self::Every(ms) => self.last_ms(since_ms, now_ms).unwrap_or(since_ms).checked_add(*ms),
            Self::Never => None,
        }
    }

    /// Returns the last occurrence after `since_ms`, up to `now_ms`.
    pub fn last_ms(&self, since_ms: u64, now_ms: u64) -> Option<u64> {
        let last = match self {
            Self::Calendar(cron, zone) => {
                millis(&cron.find_previous_occurrence(&local(now_ms, *zone)?, true).ok()?)?
            }
            Self::Every(ms) => now_ms - now_ms.checked_sub(since_ms)? % ms,
            Self::Never => return None,
        };
        (last > since_ms).then_some(last)
    }
}

fn local(ms: u64, zone: Tz) -> Option<DateTime<Tz>> {
    let utc: DateTime<Utc> = DateTime::from_timestamp_millis(i64::try_from(ms).ok()?)?;
    Some(utc.with_timezone(&zone))
}

fn millis(time: &DateTime<Tz>) -> Option<u64> {
    u64::try_from(time.timestamp_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> u64 {
        u64::try_from(DateTime::parse_from_rfc3339(text).unwrap().timestamp_millis()).unwrap()
    }

    #[test]
    fn times_follow_the_wall_clock_of_the_zone() {
        for (expression, zone, from, next) in [
            ("*/15 * * * *", "", "2026-01-01T00:01:00Z", "2026-01-01T00:15:00Z"),
            ("@hourly", "", "2026-01-01T00:00:00Z", "2026-01-01T01:00:00Z"),
            ("30 8 * * MON", "Europe/Berlin", "2026-07-01T00:00:00Z", "2026-07-06T06:30:00Z"),
            ("30 8 * * 1", "Europe/Berlin", "2026-12-24T00:00:00Z", "2026-12-28T07:30:00Z"),
            ("0 0 29 2 *", "", "2026-01-01T00:00:00Z", "2028-02-29T00:00:00Z"),
            ("0/5 * * * *", "", "2026-01-01T00:01:00Z", "2026-01-01T00:05:00Z"),
            ("5/15 ? * ? *", "", "2026-01-01T00:51:00Z", "2026-01-01T01:05:00Z"),
            ("*/90 1,,2, * * *", "", "2026-01-01T01:00:00Z", "2026-01-01T02:00:00Z"),
            ("0 0 1 feb/6 *", "", "2026-03-01T00:00:00Z", "2026-08-01T00:00:00Z"),
            // 1 January 2026 is a Thursday. The week ends on Saturday.
            ("0 0 * * 5/2", "", "2026-01-02T01:00:00Z", "2026-01-09T00:00:00Z"),
            // If the day or the weekday is a wildcard, the other decides. Otherwise either may
            // match.
            ("0 0 */1 * Mon", "", "2026-01-01T00:00:00Z", "2026-01-05T00:00:00Z"),
            ("0 0 15 * 1,*", "", "2026-01-01T00:00:00Z", "2026-01-15T00:00:00Z"),
            ("0 0 */2 * mon", "", "2026-01-01T00:00:00Z", "2026-01-03T00:00:00Z"),
            ("0 0 1-31 * mon", "", "2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"),
            ("@every 1h30m", "", "2026-01-01T00:07:00Z", "2026-01-01T01:37:00Z"),
            ("@every 1.5m900ms", "", "2026-01-01T00:00:00Z", "2026-01-01T00:01:30Z"),
            // Extensions that Kubernetes does not accept.
            ("0 0 L * *", "", "2026-01-01T00:00:00Z", "2026-01-31T00:00:00Z"),
            ("0 0 * * 7", "", "2026-01-01T00:00:00Z", "2026-01-04T00:00:00Z"),
            ("0 0 * * FRI#2", "", "2026-01-01T00:00:00Z", "2026-01-09T00:00:00Z"),
        ] {
            let schedule = Schedule::parse(expression, zone).unwrap();
            assert_eq!(schedule.next_ms(at(from), at(from)), Some(at(next)), "{expression}");
            assert_eq!(
                schedule.last_ms(at(from), at(next) + 59_000),
                Some(at(next)),
                "{expression}"
            );
        }
    }

    #[test]
    fn an_impossible_date_is_accepted_and_never_fires() {
        let next = |expression| Schedule::parse(expression, "").unwrap().next_ms(0, 0);
        for expression in ["0 0 30 2 *", "0 0 31 2,4 *", "0 0 30-31 feb ?", "0 0 31 4-6/2 */1"] {
            assert_eq!(next(expression), None, "{expression}");
        }
        for expression in ["0 0 31 2,3 *", "0 0 29 2 *", "0 0 31 2-3 *", "0 0 30 2 1"] {
            assert!(next(expression).is_some(), "{expression}");
        }
    }

    #[test]
    fn an_interval_is_at_least_a_second() {
        for expression in ["@every 0", "@every 1ns", "@every -5m"] {
            assert_eq!(
                Schedule::parse(expression, "").unwrap().next_ms(0, 0),
                Some(1_000),
                "{expression}"
            );
        }
    }

    #[test]
    fn malformed_schedules_are_rejected() {
        assert_eq!(Schedule::parse("0 0 * * *", "Mars/Olympus").unwrap_err(), BadSchedule::Zone);
        for expression in [
            "",
            "* * * *",
            "61 * * * *",
            "* * * * * *",
            "a b c d e",
            "* * * * 9",
            "*/0 * * * *",
            "5-1 * * * *",
            "61 0 31 2 *",
            "TZ=UTC 0 * * * *",
            "@every ",
            "@every 5",
            "@every 1d",
            "@every h",
            "@every 9999999999h",
        ] {
            assert!(
                matches!(Schedule::parse(expression, ""), Err(BadSchedule::Expression(_))),
                "{expression}"
            );
        }
    }
}
