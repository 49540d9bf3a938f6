//! A bounded series of usage samples. Each is stored as varint deltas from its predecessor, which
//! takes 9 bytes for an idle pod instead of 72. Pure: no I/O and no clock.

use std::collections::VecDeque;

use boss_proto::v1;

const RETENTION_SECONDS: u64 = 3_600;
/// An hour at the shortest interval, at 22 bytes per sample. The oldest samples are dropped early
/// if all values vary more than that, or if the clock stands still.
const BYTES_MAX: usize = 16 * 1024;
/// The buffer grows in steps, because doubling would waste up to half of it.
const GROWTH_BYTES: usize = 512;

/// The fields of a sample. The time comes first.
type Row = [u64; 9];

#[derive(Default)]
pub(super) struct History {
    /// The row that the first delta applies to.
    base: Row,
    last: Row,
    deltas: VecDeque<u8>,
}

impl History {
    pub(super) fn is_empty(&self) -> bool {
        self.deltas.is_empty()
    }

    pub(super) fn push(&mut self, sample: &v1::UsageSample) {
        if sample.unix_seconds < self.last[0] {
            // The clock was set back, and clients rely on the order of samples.
            *self = Self::default();
        }
        let row = to_row(sample);
        let mut encoded: Vec<u8> = Vec::with_capacity(size_of::<Row>());
        for (value, last) in row.into_iter().zip(self.last) {
            let delta = value.wrapping_sub(last) as i64;
            // ZigZag encoding keeps small negative numbers short.
            prost::encoding::encode_varint(((delta << 1) ^ (delta >> 63)) as u64, &mut encoded);
        }
        self.drop_while(|_, bytes| bytes + encoded.len() > BYTES_MAX);
        if self.deltas.capacity() < self.deltas.len() + encoded.len() {
            self.deltas.reserve_exact(GROWTH_BYTES);
        }
        self.deltas.extend(encoded);
        self.last = row;
    }

    /// Drops the samples that are older than an hour.
    pub(super) fn expire(&mut self, unix_seconds: u64) {
        self.drop_while(|time, _| unix_seconds.saturating_sub(time) >= RETENTION_SECONDS);
        if self.is_empty() {
            self.deltas.shrink_to_fit();
        }
    }

    /// Returns the samples from that time on, oldest first.
    pub(super) fn since(&self, unix_seconds: u64) -> Vec<v1::UsageSample> {
        let mut bytes = self.deltas.iter().copied();
        let rows = std::iter::successors(Some(self.base), |row| decode(*row, &mut bytes));
        rows.skip(1).filter(|row| row[0] >= unix_seconds).map(from_row).collect()
    }

    /// Drops the oldest sample while `condition` holds for its time and the size of the buffer.
    fn drop_while(&mut self, condition: impl Fn(u64, usize) -> bool) {
        loop {
            let size = self.deltas.len();
            let mut bytes = self.deltas.iter().copied();
            let oldest = decode(self.base, &mut bytes).filter(|row| condition(row[0], size));
            let Some(oldest) = oldest else { return };
            let consumed = size - bytes.len();
            self.deltas.drain(..consumed);
            self.base = oldest;
        }
    }
}

/// Returns the row that follows `row`.
fn decode(mut row: Row, bytes: &mut impl Iterator<Item = u8>) -> Option<Row> {
    for value in &mut row {
        let mut zigzag = 0_u64;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = bytes.next()?;
            zigzag |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        *value = value.wrapping_add((zigzag >> 1) ^ (zigzag & 1).wrapping_neg());
    }
    Some(row)
}

fn to_row(sample: &v1::UsageSample) -> Row {
    let usage = sample.usage.unwrap_or_default();
    [
        sample.unix_seconds,
        sample.disk_bytes,
        usage.cpu_millis.into(),
        usage.cpu_throttled_percent.into(),
        usage.memory_bytes,
        usage.disk_read_bytes_per_second,
        usage.disk_write_bytes_per_second,
        usage.network_receive_bytes_per_second,
        usage.network_transmit_bytes_per_second,
    ]
}

fn from_row(row: Row) -> v1::UsageSample {
    let [unix_seconds, disk_bytes, cpu, throttled, memory_bytes, read, write, receive, transmit] =
        row;
    let usage = v1::Usage {
        cpu_millis: cpu as u32,
        cpu_throttled_percent: throttled as u32,
        memory_bytes,
        disk_read_bytes_per_second: read,
        disk_write_bytes_per_second: write,
        network_receive_bytes_per_second: receive,
        network_transmit_bytes_per_second: transmit,
    };
    v1::UsageSample { unix_seconds, usage: Some(usage), disk_bytes }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A pod that alternates between idling and using a core, 64 MiB, and 1 MB/s of all I/O.
    fn busy_for_two_hours(interval: u64) -> History {
        let mut history = History::default();
        for index in 1..=7_200 / interval {
            let mut row = [0, 0, 1_000, 50, 64 << 20, 1_000_000, 1_000_000, 1_000_000, 1_000_000]
                .map(|value: u64| value * (index % 2));
            row[0] = index * interval;
            history.expire(row[0]);
            history.push(&from_row(row));
        }
        history
    }

    #[test]
    fn an_hour_of_a_busy_pod_is_kept_in_a_few_kibibytes_and_then_freed() {
        for (interval, count, kibibytes) in [(15, 240, 6), (5, 720, 16)] {
            let mut history = busy_for_two_hours(interval);
            assert_eq!((history.since(0).len(), history.since(7_200).len()), (count, 1));
            assert!(history.deltas.capacity() <= kibibytes * 1024);
            history.expire(7_200 + RETENTION_SECONDS);
            assert_eq!(history.deltas.capacity(), 0);
        }
    }

    #[test]
    fn the_history_restarts_when_the_clock_is_set_back() {
        let mut history = busy_for_two_hours(15);
        history.push(&from_row([7; 9]));
        assert_eq!(history.since(0), [from_row([7; 9])]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn the_latest_samples_are_kept_exactly_within_the_size_limit(
            mut rows in prop::collection::vec(any::<Row>(), 0..400),
        ) {
            rows.sort_unstable();
            let samples: Vec<_> = rows.into_iter().map(from_row).collect();
            let mut history = History::default();
            samples.iter().for_each(|sample| history.push(sample));
            let kept = history.since(0);
            prop_assert!(samples.ends_with(&kept) && kept.len() >= samples.len().min(180));
            prop_assert!(history.deltas.capacity() <= BYTES_MAX + GROWTH_BYTES);
        }
    }
}
