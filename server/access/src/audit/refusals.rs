//! Rate-limits the recorded rejections of each caller, so that a flood of them cannot push other
//! records out of the files. Further rejections are only counted. Pure: no I/O and no clock.

use std::{collections::HashMap, mem};

use super::record::Call;

/// The burst of rejections recorded for one caller.
const BURST: u32 = 50;
/// The sustained rate of recorded rejections. At this rate one caller, or all unauthenticated
/// callers together, need days to fill 1 GiB of audit files. Many authenticated callers fill it
/// sooner, but the records identify them.
const RECORDED_PER_SECOND: u32 = 2;
/// The number of authenticated callers tracked separately. Further ones share one entry.
const CALLERS_MAX: usize = 1_024;
/// The number of unauthenticated addresses tracked separately. It is small because addresses are
/// cheap to obtain.
const UNAUTHENTICATED_MAX: usize = 16;
/// The key of the shared entry, which no real caller has.
const OVERFLOW_KEY: &str = "";

/// The recent rejections of all callers.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The end of the last interval, in milliseconds since the Unix epoch.
    interval_end_ms: u64,
    authenticated: Callers,
    /// Tracked separately, so that many addresses cannot force authenticated callers into the
    /// shared entry.
    unauthenticated: Callers,
}

type Callers = HashMap<String, CallerRejections>;

/// The rejections of one caller.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CallerRejections {
    pub(super) user: String,
    pub(super) uid: String,
    pub(super) from: String,
    /// The part of the burst that is used up.
    burst_used: u32,
    /// The number of rejections that were only counted.
    pub(super) suppressed: u64,
}

impl Refusals {
    /// Returns whether the request is to be recorded. A successful request is always recorded; a
    /// rejection above the rate limit is only counted.
    pub(super) fn should_record(&mut self, call: &Call) -> bool {
        if call.code == "OK" {
            return true;
        }
        let (callers, name, callers_max) = match call.uid.as_str() {
            "" => (&mut self.unauthenticated, &call.from, UNAUTHENTICATED_MAX),
            _ => (&mut self.authenticated, &call.uid, CALLERS_MAX),
        };
        let caller = if callers.len() < callers_max || callers.contains_key(name) {
            callers.entry(name.clone()).or_insert_with(|| CallerRejections::for_caller(call))
        } else {
            callers.entry(OVERFLOW_KEY.to_owned()).or_default()
        };
        let is_recorded = caller.burst_used < BURST;
        if is_recorded {
            caller.burst_used += 1;
        } else {
            caller.suppressed += 1;
        }
        is_recorded
    }

    /// Ends the interval if a second has passed. Returns the callers with suppressed rejections,
    /// each of which is reported once.
    pub(super) fn end_interval(&mut self, now_ms: u64) -> Vec<CallerRejections> {
        let seconds = now_ms.abs_diff(self.interval_end_ms) / 1_000;
        if seconds == 0 {
            return Vec::new();
        }
        self.interval_end_ms = now_ms;
        let suppressed = self.take_suppressed();
        let refill = u32::try_from(seconds).unwrap_or(u32::MAX).saturating_mul(RECORDED_PER_SECOND);
        for callers in [&mut self.authenticated, &mut self.unauthenticated] {
            callers.retain(|_, caller| {
                caller.burst_used = caller.burst_used.saturating_sub(refill);
                caller.burst_used > 0
            });
        }
        suppressed
    }

    /// Takes the callers with rejections suppressed since the last report.
    pub(super) fn take_suppressed(&mut self) -> Vec<CallerRejections> {
        let callers = self.authenticated.values_mut().chain(self.unauthenticated.values_mut());
        let unreported = callers.filter(|caller| caller.suppressed > 0);
        unreported
            .map(|caller| CallerRejections {
                suppressed: mem::take(&mut caller.suppressed),
                ..caller.clone()
            })
            .collect()
    }
}

impl CallerRejections {
    fn for_caller(call: &Call) -> Self {
        Self {
            user: call.user.clone(),
            uid: call.uid.clone(),
            from: call.from.clone(),
            ..Self::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(uid: &str, from: &str) -> Call {
        Call {
            uid: uid.to_owned(),
            from: from.to_owned(),
            code: "PERMISSION_DENIED",
            ..Call::default()
        }
    }

    #[test]
    fn a_flood_of_rejections_is_partly_recorded_and_the_rest_is_counted_once() {
        let mut refusals = Refusals::default();
        let eve = call("user:eve", "10.0.0.1");
        assert_eq!(refusals.end_interval(5_000), []);
        let recorded = (0..1_000).filter(|_| refusals.should_record(&eve)).count();
        assert_eq!(recorded, BURST as usize);
        assert!(
            refusals.should_record(&call("user:ann", "10.0.0.1")),
            "each caller has its own limit"
        );
        assert!(
            refusals.should_record(&Call { code: "OK", ..eve.clone() }),
            "successful requests are recorded"
        );
        assert_eq!(refusals.end_interval(5_999), [], "the second is not over");
        let suppressed = refusals.end_interval(6_000);
        assert_eq!(
            (&*suppressed[0].uid, suppressed[0].suppressed, suppressed.len()),
            ("user:eve", 950, 1)
        );
        assert_eq!(refusals.end_interval(7_000), [], "already reported");
        let recorded = (0..1_000).filter(|_| refusals.should_record(&eve)).count();
        assert_eq!(recorded, 2 * RECORDED_PER_SECOND as usize, "the allowance of two seconds");
    }

    #[test]
    fn unauthenticated_callers_are_tracked_by_address_in_limited_memory() {
        let mut refusals = Refusals::default();
        for number in 0..10 * CALLERS_MAX {
            refusals.should_record(&call("", &format!("fd00::{number:x}")));
        }
        assert_eq!(refusals.unauthenticated.len(), UNAUTHENTICATED_MAX + 1);
        let suppressed = refusals.end_interval(1_000);
        assert_eq!(
            (suppressed.len(), &*suppressed[0].from),
            (1, ""),
            "further callers share one entry"
        );
        assert_eq!(
            suppressed[0].suppressed,
            (10 * CALLERS_MAX - UNAUTHENTICATED_MAX) as u64 - u64::from(BURST)
        );
        refusals.end_interval(2_000_000);
        assert!(refusals.unauthenticated.is_empty(), "idle callers are forgotten");
    }

    #[test]
    fn many_unauthenticated_callers_hide_no_rejection_of_an_authenticated_one() {
        let mut refusals = Refusals::default();
        for number in 0..10 * CALLERS_MAX {
            refusals.should_record(&call("", &format!("fd00::{number:x}")));
        }
        for number in 0..CALLERS_MAX {
            assert!(
                refusals.should_record(&call(&format!("user:{number}"), "10.0.0.1")),
                "{number}"
            );
        }
        assert_eq!(refusals.authenticated.len(), CALLERS_MAX);
        refusals.end_interval(2_000_000);
        assert!(refusals.authenticated.is_empty());
    }
}
