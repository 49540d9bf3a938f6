//! Turns counters into rates, and sums the containers of a pod. Pure. All arithmetic saturates,
//! because a guest's counter may decrease or be implausibly large.

use std::time::Duration;

use boss_node_runtime::guest::Usage;
use boss_proto::v1;

/// The usage between two readings that are `window` apart.
pub(crate) fn between(before: &Usage, after: &Usage, window: Duration) -> v1::Usage {
    let micros = window.as_micros().max(1);
    let increase = |counter: fn(&v1::UsageTotals) -> Option<u64>| {
        let readings = counter(&before.totals).zip(counter(&after.totals));
        u128::from(readings.map_or(0, |(before, after)| after.saturating_sub(before)))
    };
    let per_second = |counter: fn(&v1::UsageTotals) -> Option<u64>| {
        u64::try_from(increase(counter) * 1_000_000 / micros).unwrap_or(u64::MAX)
    };
    let cpu_micros = after.cpu_time.saturating_sub(before.cpu_time).as_micros();
    let periods = increase(|totals| Some(totals.cpu_periods)).max(1);
    let throttled = increase(|totals| Some(totals.cpu_throttled_periods));
    v1::Usage {
        cpu_millis: u32::try_from(cpu_micros * 1_000 / micros).unwrap_or(u32::MAX),
        cpu_throttled_percent: (throttled * 100 / periods).min(100) as u32,
        memory_bytes: after.memory_bytes,
        disk_read_bytes_per_second: per_second(|totals| Some(totals.disk_read_bytes)),
        disk_write_bytes_per_second: per_second(|totals| Some(totals.disk_write_bytes)),
        network_receive_bytes_per_second: per_second(|totals| Some(totals.network_receive?.bytes)),
        network_transmit_bytes_per_second: per_second(|totals| {
            Some(totals.network_transmit?.bytes)
        }),
    }
}

/// Adds a container to its pod. Containers share one network interface, and a pod is as throttled
/// as its most throttled container.
pub(crate) fn add(pod: &mut v1::Usage, container: &v1::Usage) {
    let raise = |total: &mut u64, value: u64| *total = value.max(*total);
    pod.cpu_millis = pod.cpu_millis.saturating_add(container.cpu_millis);
    pod.cpu_throttled_percent = pod.cpu_throttled_percent.max(container.cpu_throttled_percent);
    sum(&mut pod.memory_bytes, container.memory_bytes);
    sum(&mut pod.disk_read_bytes_per_second, container.disk_read_bytes_per_second);
    sum(&mut pod.disk_write_bytes_per_second, container.disk_write_bytes_per_second);
    raise(&mut pod.network_receive_bytes_per_second, container.network_receive_bytes_per_second);
    raise(&mut pod.network_transmit_bytes_per_second, container.network_transmit_bytes_per_second);
}

/// Adds a container's counters to those of its pod.
pub(crate) fn add_totals(pod: &mut v1::UsageTotals, container: &v1::UsageTotals) {
    sum(&mut pod.disk_read_bytes, container.disk_read_bytes);
    sum(&mut pod.disk_write_bytes, container.disk_write_bytes);
    sum(&mut pod.cpu_periods, container.cpu_periods);
    sum(&mut pod.cpu_throttled_periods, container.cpu_throttled_periods);
    sum(&mut pod.cpu_throttled_micros, container.cpu_throttled_micros);
    pod.network_receive = container.network_receive;
    pod.network_transmit = container.network_transmit;
}

fn sum(total: &mut u64, value: u64) {
    *total = total.saturating_add(value);
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn reading(count: u64) -> Usage {
        let totals = v1::UsageTotals {
            disk_write_bytes: count,
            cpu_periods: count,
            cpu_throttled_periods: count / 4,
            network_receive: Some(v1::TrafficTotals { bytes: count, ..Default::default() }),
            ..Default::default()
        };
        Usage { cpu_time: Duration::from_millis(count), totals, ..Usage::default() }
    }

    #[test]
    fn two_containers_double_cpu_and_disk_io_but_not_network_io_and_throttling() {
        let container = between(&reading(400), &reading(1_400), Duration::from_secs(2));
        let mut pod = container;
        add(&mut pod, &container);
        assert_eq!((pod.cpu_millis, pod.disk_write_bytes_per_second), (1_000, 1_000));
        assert_eq!((pod.network_receive_bytes_per_second, pod.cpu_throttled_percent), (500, 25));
    }

    proptest! {
        #[test]
        fn no_counter_overflows_and_a_decrease_counts_as_zero(before: u64, after: u64, micros: u8) {
            let window = Duration::from_micros(micros.into());
            let container = between(&reading(before), &reading(after), window);
            let mut pod = container;
            add(&mut pod, &container);
            prop_assert!(pod.cpu_throttled_percent <= 100);
            prop_assert_eq!(pod == v1::Usage::default(), after <= before);
        }
    }
}
