//! Derives a simulation's fault schedule from its seed. Pure.

use std::{fmt, time::Duration};

use boss_verify::checkers::generate::Random;

/// The fault-free time at the start and at the end, as a baseline.
const QUIET_MS: u64 = 2_000;
const PAUSE_MS: (u64, u64) = (200, 1_200);
const DURATION_MS: (u64, u64) = (400, 2_600);
/// The range of sync durations of a slow disk.
const SLOW_SYNC_MS: (u64, u64) = (20, 300);
/// The maximum jump of a wall clock, in either direction.
const CLOCK_JUMP_MS: u64 = 3_000_000;
/// The range of maximum latencies of a high-latency link.
const HIGH_LATENCY_MS: (u64, u64) = (50, 400);
/// The range of loss rates of a lossy link, per thousand messages. Each loss breaks its connection.
const LOST_PER_MILLE: (u64, u64) = (2, 30);

/// The servers that a fault hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    /// This server.
    Server(u64),
    /// The leader at the time the fault begins.
    Leader,
    /// All servers.
    All,
}

/// A fault of a simulated server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// The server crashes between two steps and keeps only what is on its disk. It restarts when
    /// the fault is healed.
    Crash,
    /// Messages between the server and its peers are held, and delivered when the fault is healed.
    Hold,
    /// Like `Hold`, but also for messages to and from clients.
    HoldAll,
    /// The server is partitioned from its peers, and their connections break.
    Partition,
    /// Messages from its peers are lost.
    DropIncoming,
    /// Messages to its peers are lost.
    DropOutgoing,
    /// Messages between the server and its peers take up to this long.
    HighLatency(Duration),
    /// This many per thousand messages between the server and its peers are lost.
    Lossy(u64),
    /// Each sync of its disk takes this long.
    SlowDisk(Duration),
    /// Its wall clock jumps by this many milliseconds.
    ClockJump(i64),
    /// A client requests a leadership transfer.
    RequestTransfer,
    /// A client downloads a snapshot, which the server has to build.
    RequestSnapshot,
}

impl Fault {
    /// The fault's name in histories.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Crash => "crash",
            Self::Hold => "hold",
            Self::HoldAll => "hold-all",
            Self::Partition => "cut",
            Self::DropIncoming => "deaf",
            Self::DropOutgoing => "mute",
            Self::HighLatency(_) => "distant",
            Self::Lossy(_) => "lossy",
            Self::SlowDisk(_) => "slow-disk",
            Self::ClockJump(_) => "wrong-clock",
            Self::RequestTransfer => "ask-transfer",
            Self::RequestSnapshot => "ask-snapshot",
        }
    }
}

/// A scheduled fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub(super) at: Duration,
    pub(super) until: Duration,
    pub(super) fault: Fault,
    pub(super) target: Target,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} of {:?} from {:?} to {:?}", self.fault, self.target, self.at, self.until)
    }
}

/// Draws two concurrent tracks of faults, one for the network and one for machines. The faults
/// within a track are sequential.
pub(super) fn generate(seed: u64, servers: u64, duration: Duration) -> [Vec<Step>; 2] {
    let mut random = Random(seed ^ 0x0066_6175_6c74_7321);
    let end = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX).saturating_sub(QUIET_MS);
    [
        track(&mut random, servers, end, network_fault),
        track(&mut random, servers, end, machine_fault),
    ]
}

fn track(
    random: &mut Random,
    servers: u64,
    end_ms: u64,
    fault: fn(&mut Random, u64) -> Fault,
) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut now = QUIET_MS;
    loop {
        let at = now + between(random, PAUSE_MS);
        let until = at + between(random, DURATION_MS);
        if until > end_ms {
            return steps;
        }
        let fault = fault(random, servers);
        let target = target(random, servers, fault);
        steps.push(Step {
            at: Duration::from_millis(at),
            until: Duration::from_millis(until),
            fault,
            target,
        });
        now = until;
    }
}

fn target(random: &mut Random, servers: u64, fault: Fault) -> Target {
    match random.below(6) {
        0 | 1 => Target::Leader,
        2 if fault == Fault::Crash => Target::All,
        _ => Target::Server(1 + random.next_u64() % servers),
    }
}

/// Draws a network fault. A single server has links only to its clients.
fn network_fault(random: &mut Random, servers: u64) -> Fault {
    if servers == 1 {
        return Fault::HoldAll;
    }
    match random.below(8) {
        0 => Fault::Hold,
        1 => Fault::HoldAll,
        2 | 3 => Fault::Partition,
        4 => Fault::DropIncoming,
        5 => Fault::DropOutgoing,
        6 => Fault::HighLatency(Duration::from_millis(between(random, HIGH_LATENCY_MS))),
        _ => Fault::Lossy(between(random, LOST_PER_MILLE)),
    }
}

/// Draws a machine fault. A single server has no peer to hand over to.
fn machine_fault(random: &mut Random, servers: u64) -> Fault {
    match random.below(8) {
        0..=3 => Fault::Crash,
        4 if servers > 1 => Fault::RequestTransfer,
        4 | 5 => Fault::RequestSnapshot,
        6 => Fault::SlowDisk(Duration::from_millis(between(random, SLOW_SYNC_MS))),
        _ => {
            let offset_ms =
                i64::try_from(random.next_u64() % (2 * CLOCK_JUMP_MS)).unwrap_or_default();
            Fault::ClockJump(offset_ms - CLOCK_JUMP_MS.cast_signed())
        }
    }
}

fn between(random: &mut Random, (from, to): (u64, u64)) -> u64 {
    from + random.next_u64() % (to - from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_determines_the_faults_and_all_end_before_the_quiet_period() {
        let duration = Duration::from_secs(20);
        for seed in 0..50 {
            let tracks = generate(seed, 3, duration);
            assert_eq!(tracks, generate(seed, 3, duration));
            for track in &tracks {
                assert!(!track.is_empty());
                assert!(
                    track.iter().all(|step| step.at < step.until
                        && step.until <= duration - Duration::from_secs(2))
                );
                assert!(track.windows(2).all(|pair| pair[0].until < pair[1].at));
            }
        }
        assert_ne!(generate(1, 3, duration), generate(2, 3, duration));
    }

    #[test]
    fn a_single_server_is_never_asked_to_transfer_leadership() {
        let transfers = |servers| {
            let all =
                (0..50).flat_map(|seed| generate(seed, servers, Duration::from_secs(20)).concat());
            all.filter(|step| step.fault == Fault::RequestTransfer).count()
        };
        assert!(transfers(1) == 0 && transfers(3) > 0);
    }
}
